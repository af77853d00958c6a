"""The operations that list, create, drop and save databases."""

from dataclasses import dataclass

from twisted.internet.defer import Deferred

from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import CREATE_DATABASE, DROP_DATABASE
from nuntwist.client import mistakes
from nuntwist.core.operations.common import Hashing, all_named, depends_on_all, named
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.results import DatabaseList, DatabaseReport
from nuntwist.core.protocol.classic.fixed_texts import DATABASE_EXISTS
from nuntwist.core.sessions.session import Session
from nuntwist.core.snapshots.snapshotter import Snapshotter
from nuntwist.core.watches.index_cache import IndexCache
from nuntwist.errors import CommandError, ErrorKind, shorten
from nuntwist.model.catalogue import STRATEGIES, Catalogue
from nuntwist.model.ranges import matched_by


@dataclass(eq=False)
class Databases:
    """The operations on whole databases."""

    limits: Limits
    catalogue: Catalogue
    state: StateMachine
    hashing: Hashing
    snapshots: Snapshotter
    indexes: IndexCache

    @operation(Needs.ADMIN, waits=True, sets_index=True)
    def databases(self, session: Session) -> DatabaseList | Deferred[DatabaseList]:
        """List the databases. The key counts come from the key index, so no scan is needed."""
        reports = []
        for name, database in sorted(self.catalogue.by_name.items()):
            depends_on_all(session, database)
            if database is self.catalogue.admin:
                continue
            if (unsorted := self.indexes.when_sorted(database)) is not None:
                return unsorted.addCallback(lambda _: self.databases(session))
            report = DatabaseReport(
                name=name.decode(),
                strategy=database.strategy.decode(),
                keys=database.key_index.count(matched_by(b"*")),
                sessions=len(database.sessions),
                has_rules=database.rules is not None,
                is_linked=database.links is not None,
            )
            reports.append(report)
        return DatabaseList(reports)

    @operation(Needs.ADMIN, writes=True, waits=True)
    def create_db(
        self, session: Session, name: bytes, token: bytes, strategy: bytes
    ) -> Deferred[None]:
        """Create a database."""
        if name.startswith(b"$") or b"|" in name:
            raise CommandError(b"invalid database name: " + shorten(name))
        if strategy not in STRATEGIES:
            raise CommandError(b"unknown strategy: " + shorten(strategy))
        if len(name) > self.limits.key:
            text = b"name too long: the limit is %d bytes" % self.limits.key
            raise CommandError(text, ErrorKind.TOO_LARGE)
        self._refuse_existing(name)

        def create(stored: bytes) -> None:
            self._refuse_existing(name)
            self.state.decide(CREATE_DATABASE, None, name, strategy + b" " + stored)

        return self.hashing.then(session, self.catalogue.admin, token, create)

    @operation(Needs.ADMIN, writes=True, waits=True)
    def drop_db(self, session: Session, name: bytes) -> None:
        """Drop a database. Sessions that watch any of its keys are closed; its other sessions are
        left with no database selected."""
        database = named(self.catalogue, name)
        if database is self.catalogue.admin:
            raise CommandError(b"$admin cannot be dropped")
        self.state.decide(DROP_DATABASE, database.number, name)
        mistakes.mark_drop()

    @operation(Needs.ADMIN, waits=True, reads=False)
    def snapshot(self, session: Session, reclaim: bytes, names: bytes) -> Deferred[None]:
        """Write snapshots, and respond when they are durable."""
        if reclaim not in (b"", b"true", b"false"):
            raise CommandError(b"snapshot takes true or false, then names: " + shorten(reclaim))
        if not names:
            if session.identity.database is None:
                raise CommandError(b"No database selected")
            return self.snapshots.take_and_upload([session.identity.database], reclaim == b"true")
        return self.snapshots.take_and_upload(all_named(self.catalogue, names), reclaim == b"true")

    @operation(Needs.ADMIN, waits=True, reads=False)
    def replicate_snapshot(self, session: Session, names: bytes, reclaim: bytes) -> Deferred[None]:
        """Write snapshots as :meth:`snapshot` does. This is NunDB's node-to-node form of that
        command, which takes the same arguments in reverse order."""
        if reclaim not in (b"true", b"false"):
            raise CommandError(b"replicate-snapshot takes true or false: " + shorten(reclaim))
        return self.snapshots.take_and_upload(all_named(self.catalogue, names), reclaim == b"true")

    def _refuse_existing(self, name: bytes) -> None:
        if name in self.catalogue.by_name:
            raise CommandError(DATABASE_EXISTS, ErrorKind.CONFLICT)
