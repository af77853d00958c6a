"""The points at which a feature takes part in the writes of the general path.

Each class does nothing of its own. A feature overrides its methods, and gives an instance to the
writer before recovery. The writer has one of each: files use the first, and links the second. The
fast paths call neither, so ``fast_database`` must turn down each database that needs them.
"""

from collections.abc import Callable, Sequence

from nuntwist.base.log_entry import LogEntry
from nuntwist.core.operations.writes.plan import Attachment, Author, PlannedChange, WritePlan
from nuntwist.core.protocol.calls.requests import Write
from nuntwist.errors import Error
from nuntwist.model.database import StoredDatabase

type Store = Callable[[StoredDatabase, PlannedChange], LogEntry]
"""Logs a change and applies it in memory. It returns the key's new entry."""


class PlanHooks:
    """Takes part in deciding what a request stores. The methods are in the order of their calls."""

    def rewrite(
        self, author: Author, database: StoredDatabase, writes: Sequence[Write]
    ) -> Sequence[Write]:
        """Return the writes to plan in place of those of a request to a database with rules."""
        return writes

    def attach(
        self,
        author: Author,
        database: StoredDatabase,
        plan: WritePlan,
        write: Write,
        held: bytes | None,
        value: bytes,
        now: float,
    ) -> tuple[bytes, Attachment | None]:
        """Return the text that the rules must check, and what the feature attaches to it.

        :param held: the key's stored text; None if it has none.
        :param value: the text that the write has computed.
        :param now: wall time in seconds since 1970.
        :raise CommandError: to refuse the write.
        """
        return value, None

    def refuse_conflict(self, plan: WritePlan) -> Error | None:
        """Return the error of a conflicting write that must not go to an arbiter."""
        return None

    def check_together(self, database: StoredDatabase, plan: WritePlan) -> None:
        """Check the planned changes of a request with several writes.

        :raise CommandError: to refuse the write at ``plan.position``.
        """

    def store_records(self, database: StoredDatabase, plan: WritePlan) -> None:
        """Store the feature's own records, in one batch with the changes. This must not fail."""


class ChangeHooks:
    """Takes part in applying the changes that have been decided."""

    def extra_memory(self, database: StoredDatabase, change: PlannedChange) -> int:
        """Return the bytes that a change would add besides its key, and that outlive the key."""
        return 0

    def apply(self, database: StoredDatabase, change: PlannedChange, store: Store) -> None:
        """Apply a change by calling ``store`` once. This must not fail."""
        store(database, change)

    def recount(self, database: StoredDatabase, key: bytes, value: bytes) -> bool:
        """Store a value whose counts have changed; return False to let the writer store it."""
        return False

    def expire(self, database: StoredDatabase, key: bytes, expires_ms: int) -> bool:
        """Remove a key whose TTL has passed; return False to let the writer remove it."""
        return False
