"""create-db, drop-db, snapshot."""

from __future__ import annotations

from dataclasses import dataclass

from twisted.internet.defer import Deferred

from nuntwist.access.secrets import ScryptSecrets
from nuntwist.database.catalogue import STRATEGIES, Catalogue
from nuntwist.database.database import Database
from nuntwist.dialects.classic.parser import shorten
from nuntwist.dialects.classic.replies import OK, Reply
from nuntwist.engine.dispatch import Outcome
from nuntwist.engine.pipeline import Pipeline
from nuntwist.engine.state_machine import StateMachine
from nuntwist.errors import CommandError
from nuntwist.operations.common import all_named, named, with_hash
from nuntwist.sessions.session import Session
from nuntwist.snapshots.snapshotter import Snapshotter
from nuntwist.values import CREATE_DATABASE, DROP_DATABASE

CREATED = Reply((b"create-db success\n",))
DROPPED = Reply((b"drop-db success\n",))


@dataclass(eq=False)
class Databases:
    """The commands that create, drop and save databases.

    :param secrets: hashes tokens.
    """

    pipeline: Pipeline
    catalogue: Catalogue
    state: StateMachine
    secrets: ScryptSecrets
    snapshots: Snapshotter

    def create_db(self, client: Session, name: bytes, token: bytes, strategy: bytes) -> Outcome:
        """Create a database."""
        if name.startswith(b"$") or b"|" in name:
            raise CommandError(b"invalid database name: " + shorten(name))
        if strategy not in STRATEGIES:
            raise CommandError(b"unknown strategy: " + shorten(strategy))
        if len(name) > self.pipeline.limits.key:
            raise CommandError(b"name too long: the limit is %d bytes" % self.pipeline.limits.key)
        self._refuse_existing(name)

        def create(stored: bytes) -> Reply:
            self._refuse_existing(name)
            self.state.decide(CREATE_DATABASE, None, name, strategy + b" " + stored)
            return CREATED

        return with_hash(self.secrets, self.pipeline, client, token, create)

    def drop_db(self, client: Session, name: bytes) -> Reply:
        """Remove a database. Sessions that watch a key of it are closed; others have no database
        selected."""
        database = named(self.catalogue, name)
        if database is self.catalogue.admin:
            raise CommandError(b"$admin cannot be dropped")
        self.state.decide(DROP_DATABASE, database.number, name)
        return DROPPED

    def snapshot(self, client: Session, reclaim: bytes, names: bytes) -> Outcome:
        """Write snapshots; answered when they are durable."""
        if reclaim not in (b"", b"true", b"false"):
            raise CommandError(b"snapshot takes true or false, then names: " + shorten(reclaim))
        if not names:
            if client.database is None:
                raise CommandError(b"No database selected")
            return self._take([client.database], reclaim == b"true")
        return self.snapshot_named(names, reclaim == b"true")

    def snapshot_named(self, names: bytes, whole: bool) -> Deferred[Reply]:
        """Write snapshots of databases given as ``NAME|NAME``.

        :raise CommandError: one does not exist; then no snapshot is written.
        """
        return self._take(all_named(self.catalogue, names), whole)

    def _take(self, databases: list[Database], whole: bool) -> Deferred[Reply]:
        return self.snapshots.take(databases, whole).addCallback(lambda _: OK)

    def _refuse_existing(self, name: bytes) -> None:
        if name in self.catalogue.by_name:
            raise CommandError(b"database already exists")
