"""Relays admin commands about the node itself from a worker to the main process.

A backup or a restore takes many requests, each of which may reach a different process. Commands
about status, snapshots or the replica set must also act on the main process, whichever process
receives them.
"""

from dataclasses import replace
from functools import partial
from typing import Any, override

from twisted.internet.defer import Deferred

from nuntwist.core.core import Core
from nuntwist.core.operations.admin.cluster import Cluster
from nuntwist.core.operations.admin.status import StatusOperations
from nuntwist.core.operations.local_session import LocalSession
from nuntwist.core.pipeline.registry import Registry
from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.protocol.calls.requests import Concern
from nuntwist.core.sessions.session import Session
from nuntwist.features.backups.operations import Archives
from nuntwist.model.access.policy import Principal
from nuntwist.server.workers.channel import Channel


def relay_operations(registry: Registry, channel: Channel) -> None:
    """Make a worker forward the backup, cluster, status and snapshot operations to the main
    process.

    The worker still checks that the client is the admin. The client's write and read concerns are
    forwarded too, because the operation uses the state and the log of the main process.
    """

    def relay(name: str, local: Session, *arguments: object) -> Deferred[Any]:
        database = None if local.identity.database is None else local.identity.database.name
        concerns = local.concern, local.linearizable
        return channel.call("operation", name, database, arguments, *concerns)

    for name, operation in registry.operations.items():
        subject = getattr(operation.run, "__self__", None)
        is_about_node = name == "snapshot" or isinstance(
            subject, Archives | Cluster | StatusOperations
        )
        if is_about_node:
            run = partial(relay, name)
            registry.operations[name] = replace(
                operation, run=run, reads=False, writes=False, waits=True
            )


class _RelayedSession(LocalSession):
    """An in-process session that runs one relayed operation.

    :ivar outcome: fires with the result of the operation, or with its Error.
    """

    outcome: Deferred[Any]

    @override
    def on_response(self, call: Call, result: Any) -> None:
        self.outcome.callback(result)


def run_relayed(
    core: Core,
    name: str,
    database: bytes | None,
    arguments: tuple[Any, ...],
    concern: Concern | None,
    linearizable: bool,
) -> Deferred[Any]:
    """Run an operation that a worker has relayed, as an admin.

    :param database: the name of the database that the client has selected; None for none.
    :param concern: the write concern of the client; ``linearizable`` is its read concern.
    :return: fires with the result or the Error.
    """
    local = _RelayedSession(core.pipeline, "a worker")
    local.outcome = Deferred()
    local.session.identity.authenticate(Principal(admin=True))
    local.session.identity.select(core.catalogue.by_name.get(database or b""))
    local.session.set_concerns(concern, linearizable)
    local.send(Call(name, arguments, "relayed"))
    core.pipeline.session_manager.finish(local.session)
    return local.outcome
