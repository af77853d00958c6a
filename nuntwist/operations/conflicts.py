"""arbiter, resolve; and the start of a conflict.

While a key is in conflict resolution its version is -2 and its value stays. Each write to it
becomes a conflict key, ``$conflicts_KEY_OPID``, whose value is the message that arbiters are sent.
Both are in one batch, so the log has both or none. The version of a conflict key is one above the
version that the key had before its first conflict. So that version outlives a restart, whichever
conflicts are decided by then.

:mod:`nuntwist.engine.arbitration` sends conflicts to arbiters.
"""

from __future__ import annotations

from dataclasses import dataclass

from nuntwist.database.catalogue import Catalogue
from nuntwist.database.database import CONFLICT_PREFIX, RESOLVED, Database
from nuntwist.database.versions import refuse_jump, version_of
from nuntwist.dialects.classic.replies import DENIED, NO_DATABASE, OK, Reply
from nuntwist.engine.arbitration import Arbitration
from nuntwist.engine.pipeline import Pipeline
from nuntwist.errors import CommandError
from nuntwist.operations.common import depends_on_all, named, refuse_over_quota, selected
from nuntwist.sessions.session import Session
from nuntwist.values import IN_RESOLUTION, REMOVE, SET, VALUE

NO_ARBITER = b"An conflitct happend and there is no arbiter client not connected"


@dataclass(eq=False)
class Conflicts:
    """The commands of arbiters."""

    pipeline: Pipeline
    catalogue: Catalogue
    arbitration: Arbitration

    def arbiter(self, client: Session) -> Reply:
        """Make this session an arbiter, and send it the open conflicts: a limited number, and the
        next ones as those are decided."""
        database = selected(client)
        if not client.may_arbitrate:
            return DENIED
        if client not in database.arbiters:
            if self.arbitration.count >= (most := self.pipeline.limits.arbiters):
                raise CommandError(b"too many arbiters: a node takes %d" % most)
            database.add_arbiter(client)
        if self.pipeline.journal.refusal is None:
            for decided in tuple(database.resolved):
                self.pipeline.change(database, REMOVE, decided)
        depends_on_all(client, database)
        return Reply(tuple(entry[VALUE] or b"" for entry in self.arbitration.begin(client)))

    def open_conflict(self, database: Database, key: bytes, value: bytes, asked: int) -> Reply:
        """Turn a conflicting write into a conflict for the arbiters.

        :raise CommandError: no arbiter is connected, and the key is not in resolution yet.
        """
        entry = database.find(key)
        current = version_of(entry)
        pending = database.conflicts.get(key, [])
        if current != IN_RESOLUTION and not self.arbitration.has_arbiter(database):
            raise CommandError(NO_ARBITER)
        old = b"" if entry is None else entry[VALUE] or b""
        shown, above = current, max(0, current + 1)
        if pending:
            old, shown = pending[-1], asked + len(pending)
            above = version_of(database.find(pending[-1]))
        # The conflict key is named after a stamp. It is taken before the operation is made, which
        # gets the next one.
        number = self.pipeline.journal.stamps.next()
        conflict = b"%b%b_%d" % (CONFLICT_PREFIX, key, number)
        message = b"resolve %d %b %d %b %b %b" % (number, database.name, shown, key, old, value)
        of_key = () if current == IN_RESOLUTION else ((entry, key, old),)
        refuse_over_quota(self.pipeline, database, (None, conflict, message), *of_key)
        change = self.pipeline.change
        change(database, SET, conflict, message, above)
        if current != IN_RESOLUTION:
            change(database, SET, key, old, IN_RESOLUTION)
        return Reply(error=b"$$conflitct unresolved " + conflict)

    def resolve(
        self, client: Session, number: bytes, name: bytes, key: bytes, version: int, value: bytes
    ) -> Reply:
        """Apply the decision of an arbiter: settle one conflict, and the key if it was the last
        one."""
        database = named(self.catalogue, name)
        if not client.admin:
            if database is not client.database:
                return NO_DATABASE
            # The key is the third argument, which the dispatcher does not check.
            if not client.may(b"a", key):
                return DENIED
        conflict = b"%b%b_%b" % (CONFLICT_PREFIX, key, number)
        in_resolution = version_of(database.find(key)) == IN_RESOLUTION
        if not in_resolution or conflict not in database.conflicts.get(key, ()):
            raise CommandError(b"no such conflict: " + conflict)
        refuse_jump(IN_RESOLUTION, version)
        change = self.pipeline.change
        kept = version_of(database.find(conflict))
        change(database, SET, conflict, RESOLVED + value, kept + 1)
        if database.conflicts.get(key):
            change(database, SET, key, value, IN_RESOLUTION)
        else:
            change(database, SET, key, value, max(version + 1, kept))
        return OK
