"""One of several ``nun-db serve`` that keep an application in PostgreSQL and S3.

An instance starts in this order, and is ready only at the end:

1. It waits for PostgreSQL, and for the end of a restore.
2. It joins the replica set, which verifies its cluster secret.
3. It starts its accounts server. The first one creates the tables and the secret.
4. It waits until the application's database has had rules. The primary stores the first ones.
"""

import math
import os
import random
import sys
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Any, Final, override

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nuntwist.app.folder import RULES_FILE
from nuntwist.base.addresses import in_short
from nuntwist.base.lifecycle import Timer
from nuntwist.base.postgresql import lacks_connections
from nuntwist.cluster.shared_log.kinds import open_engine
from nuntwist.config import make_config
from nuntwist.errors import CommandError, PostgresUnavailable, StartError
from nuntwist.interfaces import Engine
from nuntwist.model.access.rule_compatibility import NEEDS_BUCKET
from nuntwist.model.access.rules import parser
from nuntwist.model.database import HAD_RULES_KEY
from nuntwist.programs.node_program import SignalHandlers
from nuntwist.programs.serve.lost_writes import record_accepted_losses, set_aside_lost_writes
from nuntwist.programs.serve.peer_port import PeerPort, external_address, open_peer_port
from nuntwist.programs.serve.served_node import ServePlan, served_parts
from nuntwist.programs.serve.stored_set import StoredSet
from nuntwist.server.deployment import create_database
from nuntwist.server.notify import notify_parent
from nuntwist.server.service import DatabaseService
from nuntwist.server.service_parts import NodeSetup, ServicePart
from nuntwist.storage.data_directory import UNUSABLE

POSTGRES_SECONDS: Final = 15.0
"""How long the first start waits for PostgreSQL. A later one knows that its URL is right."""
RETRY_SECONDS: Final = 1.0
START_CHECK_SECONDS: Final = 0.05
CHECK_SECONDS: Final = 1.0
UNREACHABLE_CHECKS: Final = 10
"""After this many checks without a primary, the cause is not a failover."""
_logger = Logger()


def instance_node(reactor: Any, plan: ServePlan, postgres: InstanceEngine) -> DatabaseService:
    """Build an instance; raise NodeError for a wrong setting, or if PostgreSQL cannot be used."""
    peer_socket = None
    config = make_config({}, os.environ)
    if config.tcp_endpoints:
        address = external_address(config, postgres.stored_set.local_host)
    else:
        peer_socket, address = open_peer_port(postgres.stored_set.local_host)
    config = make_config({"external-address": address}, os.environ)
    if plan.rules.has_files and not config.files:
        raise StartError(f"{RULES_FILE} uses `file`, and {NEEDS_BUCKET}.")
    service = DatabaseService(config, reactor, engine_factory=postgres.connect)
    signals = SignalHandlers(service)
    service.parts = [
        AcceptedLosses(service, signals, postgres, postgres.stored_set.accepted_losses()),
        *served_parts(service, signals, plan),
        PeerPort(service, peer_socket),
        FirstRules(service, postgres, plan.rules_text),
        InstanceWarnings(service),
    ]
    return service


class InstanceEngine:
    """Connects an instance to PostgreSQL. The constructor blocks until the instance may start.

    :ivar stored_set: keeps a restore from beginning, until it is closed.
    """

    def __init__(self, is_first: bool) -> None:
        self.stored_set = _wait_for_postgres(is_first)

    def connect(self, url: str, set_name: str, reactor: Any) -> Engine:
        """Open the engine, and keep it as ``engine``. Block while PostgreSQL is unavailable."""
        # The URL has just worked, so PostgreSQL is failing over, or has no free connection.
        reported = None
        while True:
            try:
                self.engine = open_engine(url, set_name, reactor)
                return self.engine
            except PostgresUnavailable as error:
                if str(error) != reported:
                    reported = str(error)
                    _logger.warn("{error} This instance keeps trying.", error=reported)
            # Instances that keep a connection while they wait could block each other for ever.
            self.stored_set.close()
            time.sleep(RETRY_SECONDS * random.uniform(0.5, 1.5))
            self.stored_set = _wait_for_postgres(is_first=False)


@dataclass
class AcceptedLosses(ServicePart):
    """Restarts the instance with an empty directory when an operator has accepted a loss."""

    _service: DatabaseService
    _signals: SignalHandlers
    _postgres: InstanceEngine
    _accepted: int

    @override
    def prepare(self, setup: NodeSetup) -> None:
        set_aside_lost_writes(self._service.config, self._accepted)

    @override
    def opened(self) -> None:
        record_accepted_losses(self._service.config, self._accepted)
        self._service.add_child(Timer(self._service.clock, CHECK_SECONDS, self._check))

    @override
    def open_failed(self, error: Exception) -> None:
        if isinstance(error, OSError):
            directory = self._service.config.dbs_dir
            raise StartError(UNUSABLE.format(directory, error.strerror)) from None

    def _check(self) -> None:
        marker = self._postgres.engine.loss_marker
        if marker and marker.accepted > self._accepted and not self._signals.is_stopping:
            # The restart loop starts a node again only if it has had this notification.
            notify_parent(self._service.ports.http_addresses)
            self._signals.stop_process("an accepted loss")


@dataclass
class FirstRules(ServicePart):
    """Waits until the application's database has had rules. The primary stores the first ones."""

    _service: DatabaseService
    _postgres: InstanceEngine
    _rules_text: str
    _first_rules_index: int = 0

    @override
    def opened(self) -> None:
        self._has_database: Deferred[None] = Deferred()
        self._start_timer = Timer(self._service.clock, START_CHECK_SECONDS, self._continue_start)
        self._service.add_child(self._start_timer)

    @override
    async def become_ready(self) -> None:
        await self._has_database

    @override
    def why_not_ready(self) -> str | None:
        if self._has_database.called:
            return None
        unavailable = self._service.node.core.replica_set.why_unavailable()
        return "the database has no rules yet" if unavailable is None else unavailable.reason

    def _continue_start(self) -> None:
        replica_set = self._service.node.core.replica_set
        if replica_set.not_serving() is not None:
            return
        self._postgres.stored_set.close()
        is_primary = replica_set.view().state == "primary"
        journal = self._service.node.core.journal
        if not self._lacks_first_rules():
            # Only a primary has entries that are not committed, and may still be lost.
            if journal.committed >= self._first_rules_index or not is_primary:
                self._start_timer.stopService()
                self._has_database.callback(None)
        elif is_primary and replica_set.why_unavailable() is None:
            self._store_first_rules()

    def _lacks_first_rules(self) -> bool:
        config = self._service.config
        if config.deploy_rules == "off":
            return False
        database = self._service.node.core.catalogue.by_name.get(config.app_database.encode())
        if database is None:
            return True
        return parser.text_of(database) is None and database.value(HAD_RULES_KEY) is None

    def _store_first_rules(self) -> None:
        name = self._service.config.app_database
        node = self._service.node
        core = node.core
        try:
            rules = parser.parse(self._rules_text)
            database = core.catalogue.by_name.get(name.encode())
            if database is None:
                database = create_database(core, name)
            core.rules.store(database, self._rules_text, rules)
        except CommandError as error:
            self._start_timer.stopService()
            self._service.abort(f"{RULES_FILE} cannot be deployed: {str(error).rstrip('.')}.")
            return
        core.pipeline.batches.commit()
        self._first_rules_index = core.journal.index
        _logger.info("stored the first rules, from {file}", file=RULES_FILE)


@dataclass
class InstanceWarnings(ServicePart):
    """Logs the mistakes in a deployment that show only while the instance runs."""

    _service: DatabaseService
    _checks_without_primary: int = 0
    _has_warned_of_app_data: bool = False

    @override
    def opened(self) -> None:
        for check in (self._warn_of_unreachable_primary, self._warn_of_app_data):
            self._service.add_child(Timer(self._service.clock, CHECK_SECONDS, check))

    def _warn_of_unreachable_primary(self) -> None:
        view = self._service.node.core.replica_set.view()
        # If PostgreSQL responds and the primary were gone, this instance would have replaced it.
        is_cut_off = view.primary is None and view.stopped is None
        # The status warns of a slow PostgreSQL, with which that takes longer.
        is_cut_off = is_cut_off and not self._service.node.core.replica_set.warnings()
        self._checks_without_primary = self._checks_without_primary + 1 if is_cut_off else 0
        if self._checks_without_primary == UNREACHABLE_CHECKS:
            _logger.error(
                "this instance, at {address}, reaches PostgreSQL but not the primary instance, so"
                " it is not ready. Allow connections between the instances on all TCP ports, or"
                " choose their addresses with NUN_TCP_ADDR and NUN_EXTERNAL_ADDR",
                address=in_short(self._service.config.external_address),
            )

    def _warn_of_app_data(self) -> None:
        if self._has_warned_of_app_data:
            return
        folder = self._service.setup.resolved_config.app_data
        with suppress(OSError), os.scandir(folder) as entries:
            if self._service.config.app_data or any(entries):
                self._has_warned_of_app_data = True
                _logger.warn(
                    "NUN_APP_DATA, {folder}, is neither shared with the other instances nor kept"
                    " when this one is replaced; store what must last in keys or uploaded files",
                    folder=folder,
                )


def _wait_for_postgres(is_first: bool) -> StoredSet:
    """Return a connection that keeps a restore from beginning, once none is unfinished.

    :raise NodeError: if the first start cannot use PostgreSQL in time.
    """
    deadline = time.monotonic() + POSTGRES_SECONDS if is_first else math.inf
    reported = set()
    while True:
        try:
            with ExitStack() as cleanup:
                stored_set = cleanup.enter_context(StoredSet.from_environment())
                if stored_set.lock_for_start():
                    cleanup.pop_all()
                    return stored_set
            deadline = math.inf
            reason = (
                f"The restore into {stored_set} is unfinished, so this instance waits. If nun-db"
                " restore-app is not running any more, repeat it."
            )
        except PostgresUnavailable as error:
            if lacks_connections(error):
                deadline = math.inf
            if time.monotonic() > deadline:
                raise
            limit = "" if deadline == math.inf else f" for {POSTGRES_SECONDS:g} s"
            reason = f"{error} This instance keeps trying{limit}."
        if reason not in reported:
            reported.add(reason)
            with suppress(OSError, ValueError):
                print(reason, file=sys.stderr, flush=True)
        time.sleep(RETRY_SECONDS)
