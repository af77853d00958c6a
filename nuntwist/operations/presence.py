"""Knows the named sessions of a node, and ends their ephemeral keys when they are gone.

The owner of an ephemeral key is a session on a node. That node knows whether the session is
connected. If it is not for the grace time, the node asks the primary to remove the keys; a page
that returns earlier, or to another node, writes them again under its new owner. The primary also
ends the sessions of nodes that it cannot reach. A node without a primary therefore closes the
connections that own ephemeral keys, so that their pages write those keys again, here or elsewhere.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from hashlib import sha256
from typing import Final

from twisted.internet.interfaces import IDelayedCall

from nuntwist.access.policy import Principal
from nuntwist.database.catalogue import Catalogue
from nuntwist.database.database import LIFETIME_PREFIX, Database
from nuntwist.operations.common import selected
from nuntwist.operations.in_process.local_session import LocalSession
from nuntwist.operations.writes.expiry import Expiry
from nuntwist.pipeline.pipeline import Pipeline
from nuntwist.protocol.calls.call import Call, Needs, operation
from nuntwist.sessions.session import Session

NODE_SECONDS: Final = 10.0
"""What is added to the grace time for the sessions of a node that cannot be reached."""
CROWD_SECONDS: Final = 120.0
"""What is added to it while many clients wait for their handshake."""
SWEEP_SECONDS: Final = 1.0
NO_PRIMARY: Final = b"this node has no primary, so it cannot keep ephemeral keys"
SLICE: Final = 2_000
END_COST: Final = 400
"""Owners that are checked in one step, and how many checks ending one owner counts for."""


class Presence:
    """The named sessions of a node.

    :param address: of this node.
    :param reachable: gives the addresses of the nodes that the primary reaches; None on a node that
        is not primary.
    :param has_primary: tells whether this node is the primary or is connected to the primary.
    """

    def __init__(
        self,
        pipeline: Pipeline,
        catalogue: Catalogue,
        expiry: Expiry,
        address: bytes,
        reachable: Callable[[], set[bytes] | None],
        has_primary: Callable[[], bool],
    ) -> None:
        self._pipeline = pipeline
        self._catalogue = catalogue
        self._expiry = expiry
        self._address = address
        self._grace = pipeline.limits.presence_grace
        self._reachable, self._has_primary = reachable, has_primary
        self._without_primary_since: float | None = None
        # The connected sessions, by the owner of their ephemeral keys.
        self._connected: dict[bytes, Session] = {}
        self._last_alive: dict[bytes, float] = {}
        self._timer: IDelayedCall | None = None
        self._has_stopped = False
        pipeline.connections.closed_listeners.append(self._left)
        pipeline.journal.reset_listeners.append(self.watch_all_owners)
        pipeline.state.feed.of_keys.append((LIFETIME_PREFIX, self._watch_owners))

    def watch_all_owners(self) -> None:
        """Check the owners of ephemeral keys every ``SWEEP_SECONDS``, while there are any."""
        for database in self._catalogue.by_id.values():
            self._watch_owners(database)

    def _watch_owners(self, database: Database, *_: object) -> None:
        if database.lifetimes.by_owner and self._timer is None and not self._has_stopped:
            self._timer = self._pipeline.scheduler.call_later(SWEEP_SECONDS, self._sweep)

    def stop(self) -> None:
        """The node stops; the other nodes end its sessions if it does not return."""
        self._has_stopped = True
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def name(self, session: Session, secret: bytes) -> None:
        """Name a session, and close an earlier connection with the same name.

        :param secret: the name in its login; empty for none.
        """
        # The secret name lets others go on with the session, so only its hash is kept. The hash is
        # the public name: every node and the client derive the same, and nobody else can claim it.
        name = sha256(secret).hexdigest()[:32].encode() if secret else b""
        if self._connected.get(session.owner) is session:
            del self._connected[session.owner]
        session.name, session.owner = name, name + b"@" + self._address
        if name:
            before, self._connected[session.owner] = self._connected.get(session.owner), session
            if before is not None:
                # The new connection repeats the writes that still wait here.
                before.backlog.clear()
                self._pipeline.connections.finish(before, b"the session has another connection")

    def _left(self, session: Session) -> None:
        """A session has disconnected."""
        if self._connected.get(session.owner) is not session:
            return
        del self._connected[session.owner]
        for database in tuple(self._catalogue.by_id.values()):
            if session.owner in database.lifetimes.by_owner:
                self._last_alive[session.owner] = self._pipeline.scheduler.seconds()
                if session.has_left:
                    self._end(database, session.owner)

    def _sweep(self) -> None:
        def again(outcome: object) -> object:
            self._timer = None
            self.watch_all_owners()
            return outcome

        self._pipeline.scheduler.work(self._check_owners()).addBoth(again)

    def _check_owners(self) -> Iterator[None]:
        """End the owners that have been gone for their grace time. This runs in slices, because
        thousands may have gone together."""
        now, reachable = self._pipeline.scheduler.seconds(), self._reachable()
        yield from self._close_owners_without_primary(now)
        # The owner may be among those who wait to be let in; that delay is the node's own.
        own_grace = self._grace + CROWD_SECONDS * self._pipeline.scheduler.keeps_clients_waiting
        # Most owners are connected here, and a set difference finds the others quickly.
        owners = [
            (database, owner)
            for database in self._catalogue.by_id.values()
            for owner in sorted(database.lifetimes.by_owner.keys() - self._connected.keys())
        ]
        earlier, self._last_alive, work = self._last_alive, {}, 0
        for database, owner in owners:
            if work >= SLICE:
                work = 0
                yield None
            if self._has_stopped:
                return
            work += 1
            node = owner.partition(b"@")[2]
            if node == self._address:
                is_alive, grace = owner in self._connected, own_grace
            elif reachable is not None:
                is_alive, grace = node in reachable, self._grace + NODE_SECONDS
            else:
                continue
            seen = self._last_alive.setdefault(owner, now if is_alive else earlier.get(owner, now))
            is_gone = not is_alive and now - seen >= grace
            if is_gone and self._catalogue.by_id.get(database.number) is database:
                work += END_COST
                self._end(database, owner)

    def _close_owners_without_primary(self, now: float) -> Iterator[None]:
        """Close the connections of owners before a primary elsewhere removes their keys."""
        if self._has_primary():
            self._without_primary_since = None
        elif self._without_primary_since is None:
            self._without_primary_since = now
        elif now >= self._without_primary_since + NODE_SECONDS:
            self._without_primary_since = None
            for database in tuple(self._catalogue.by_id.values()):
                for owner in sorted(database.lifetimes.by_owner.keys() & self._connected.keys()):
                    if (session := self._connected.get(owner)) is not None:
                        self._pipeline.connections.finish(session, NO_PRIMARY)
                        yield None

    def _end(self, database: Database, owner: bytes) -> None:
        """Let the primary remove the keys of an owner."""
        local = LocalSession(self._pipeline, "this node")
        # Skip ``select``, so that this session is not counted in ``$connections``.
        local.session.principal, local.session.database = Principal(admin=True), database
        local.send(Call("end_owner", (owner, self._pipeline.journal.index), "end-session"))
        self._pipeline.connections.finish(local.session)

    @operation(Needs.ADMIN | Needs.DATABASE, writes=True)
    def end_owner(self, session: Session, owner: bytes, index: int) -> None:
        """Remove the ephemeral keys of a session that has ended. Only nodes call this.

        :param index: the last one that the node of the session had applied then.
        """
        self._expiry.end_owner(selected(session), owner, index)
