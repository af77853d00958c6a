"""The operations of arbiters, and the removal of resolved conflicts.

While a key is in conflict resolution, its version is -2 and its value does not change. Each write
to it is stored as a conflict key, ``$conflicts_KEY_OPID``, whose value is the message for the
arbiters. The conflict key and the version -2 are written in one batch, so the log has both or
neither. The -2 overwrites the key's real version, so every conflict key stores that version plus
one as its own. The version thus survives a restart, whichever conflicts are resolved by then.

A sibling is offered to arbiters in the same way. Its key stays writable, and the arbiter's decision
is an ordinary write (:mod:`nuntwist.features.links.site`).

The writer opens a conflict, and :mod:`nuntwist.core.pipeline.arbitration` sends it to the arbiters.
"""

from dataclasses import dataclass
from itertools import islice
from typing import Final

from nuntwist.base.clock import IClock
from nuntwist.base.lifecycle import Timer
from nuntwist.base.limits import RESOLVED_SECONDS, Limits
from nuntwist.base.log_entry import IN_RESOLUTION, LogEntry, stamp_milliseconds
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.operations.common import depends_on_all, named, selected
from nuntwist.core.operations.writes.plan import Author
from nuntwist.core.operations.writes.writer import Writer
from nuntwist.core.pipeline.arbitration import AT_ONCE, Arbitration
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.requests import Write
from nuntwist.core.protocol.calls.results import Written
from nuntwist.core.sessions.session import Session
from nuntwist.errors import DENIED, NO_DATABASE, CommandError, Error, ErrorKind, shorten
from nuntwist.model.access.policy import Action
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import CONFLICT_PREFIX, RESOLVED, StoredDatabase
from nuntwist.model.versions import refuse_jump, version_of

CHECK_SECONDS: Final = 1.0


@dataclass(eq=False)
class Conflicts:
    """The operations of arbiters, which are clients that resolve conflicting writes."""

    catalogue: Catalogue
    arbitration: Arbitration
    writer: Writer
    node_state: NodeState
    limits: Limits

    @operation(Needs.DATABASE, sets_index=True)
    def arbiter(self, session: Session) -> list[LogEntry]:
        """Register this session as an arbiter, and return the first open conflicts. Further
        conflicts are sent as these are resolved."""
        database = selected(session)
        if not session.identity.policy.allows_any(Action.ARBITRATE):
            raise CommandError(DENIED)
        if session not in database.arbiters and self.arbitration.count >= self.limits.arbiters:
            text = b"too many arbiters: a node takes %d" % self.limits.arbiters
            raise CommandError(text, ErrorKind.RATE_LIMITED)
        if self.node_state.accepts_writes:
            for decided in tuple(database.resolved):
                self.writer.write_unchecked(database, decided, None)
        depends_on_all(session, database)
        return self.arbitration.begin(session, database)

    @operation(Needs.ADMIN_OR_DATABASE, writes=True)
    def resolve(
        self, session: Session, number: bytes, name: bytes, key: bytes, version: int, value: bytes
    ) -> Written | Error:
        """Store the value that an arbiter client has chosen for a conflict. Once a key's last open
        conflict is resolved, the key accepts ordinary writes again."""
        database = named(self.catalogue, name)
        author = Author.of(session)
        if not session.identity.admin and database is not session.identity.database:
            raise CommandError(NO_DATABASE)
        # Check the right first, so that the error does not reveal which conflicts exist.
        author.policy.check(Action.ARBITRATE, key)
        conflict = b"%b%b_%b" % (CONFLICT_PREFIX, key, number)
        pending = database.conflicts.get(key, ())
        if conflict not in pending:
            raise CommandError(b"no such conflict: " + shorten(conflict, 256), ErrorKind.NOT_FOUND)
        refuse_jump(IN_RESOLUTION, version)
        retained = version_of(database.find(conflict))
        current = version_of(database.find(key))
        is_last = len(pending) == 1 or current != IN_RESOLUTION
        stored = max(version + 1, retained, current + 1) if is_last else IN_RESOLUTION
        writes = [
            Write("node", "set", conflict, RESOLVED + value, version=retained + 1),
            Write("arbiter", "set", key, value, version=stored),
        ]
        return self.writer.write(author, database, writes)


class DecidedConflicts(Timer):
    """On the primary, removes conflict keys ``RESOLVED_SECONDS`` after they were resolved."""

    def __init__(
        self, writer: Writer, node_state: NodeState, catalogue: Catalogue, clock: IClock
    ) -> None:
        super().__init__(clock, CHECK_SECONDS, self._remove)
        self._writer = writer
        self._node_state = node_state
        self._catalogue = catalogue

    def _remove(self) -> None:
        if not self._node_state.accepts_writes:
            return
        left = AT_ONCE
        before = (self._clock.wall() - RESOLVED_SECONDS) * 1000.0
        for database in tuple(self._catalogue.by_id.values()):
            for key in tuple(islice(database.resolved, left)):
                if _milliseconds(database, key) >= before:
                    # The conflicts are ordered by the time of their resolution, so all the
                    # remaining ones are too recent as well.
                    break
                self._writer.write_unchecked(database, key, None)
                left -= 1


def _milliseconds(database: StoredDatabase, key: bytes) -> int:
    """When a key was set, in milliseconds since 1970."""
    entry = database.find(key)
    return 0 if entry is None else stamp_milliseconds(entry.stamp)
