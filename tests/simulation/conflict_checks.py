"""Checks in the log that conflicts were handled correctly.

While a key has open conflicts, each new conflict refers to the previous one, no other write changes
the key, and the key has no version. Each conflict is resolved once, with a value that an arbiter
has sent for it. When all are resolved, the key has the value of the last decision, and a higher
version than before.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from nuntwist.base.log_entry import (
    CREATE_DATABASE,
    IN_RESOLUTION,
    LogEntry,
)
from nuntwist.model.database import CONFLICT_PREFIX, RESOLVED
from tests.simulation.acknowledged_writes import Violation
from tests.simulation.node import SimulatedNode


@dataclass
class _Key:
    """The state of a key at some position in the log.

    :ivar before: the key's version before the open conflicts.
    :ivar decided: the value that an arbiter chose for the last resolved conflict.
    """

    value: bytes = b""
    version: int = -1
    before: int = -1
    pending: list[bytes] = field(default_factory=list)
    decided: bytes | None = None


class Decisions:
    """Reads a log from its beginning, and checks that each conflict is recorded and resolved
    correctly.

    :param given: maps each value that an arbiter has sent to the number of its conflict.
    :ivar keys: the state of each key.
    :ivar conflicts: the number of conflicts.
    """

    def __init__(self, given: Mapping[bytes, bytes]) -> None:
        self._given = given
        self.keys: dict[bytes, _Key] = {}
        self.conflicts = 0

    def take(self, op: LogEntry) -> None:
        """Check the next operation on the database.

        :raise Violation: the operation breaks a rule.
        """
        if op.key.startswith(CONFLICT_PREFIX):
            self._take_conflict(op)
        elif not op.key.startswith(b"$"):
            self._take_write(op, self.keys.setdefault(op.key, _Key()))

    def _take_conflict(self, op: LogEntry) -> None:
        name, value = op.key, op.value
        about, _, number = name[len(CONFLICT_PREFIX) :].rpartition(b"_")
        key = self.keys.setdefault(about, _Key())
        if value is None:
            if name in key.pending:
                raise Violation(f"{name!r} was removed, and was not decided")
        elif value.startswith(RESOLVED):
            decided = value[len(RESOLVED) :]
            if name not in key.pending:
                raise Violation(f"{name!r} was decided, and was not open")
            if self._given.get(decided) != number:
                raise Violation(f"{name!r} was decided for {decided!r}, which no arbiter answered")
            key.pending.remove(name)
            key.decided = decided
        else:
            old = value.split(b" ")[5]
            if old != (key.pending[-1] if key.pending else key.value):
                raise Violation(f"{name!r} comes after {old!r}, and {key} is what it was")
            if not key.pending:
                key.before, key.decided = key.version, key.value
            key.pending.append(name)
            self.conflicts += 1

    def _take_write(self, op: LogEntry, key: _Key) -> None:
        version, value = op.version, op.value
        if (version == IN_RESOLUTION) != bool(key.pending):
            raise Violation(f"{op} while {key} is what it was")
        was_decided = IN_RESOLUTION in (version, key.version)
        if was_decided and value != key.decided:
            raise Violation(f"{op} where {key.decided!r} was decided")
        before = key.before if key.version == IN_RESOLUTION else key.version
        if version != IN_RESOLUTION and value is not None and version <= before:
            raise Violation(f"{op} takes the place of a later one: {key}")
        key.version, key.value = (-1, b"") if value is None else (version, value)

    def end(self) -> None:
        """Check that no conflict is open at the end.

        :raise Violation: a conflict is still open.
        """
        for name, key in self.keys.items():
            if key.pending or key.version == IN_RESOLUTION:
                raise Violation(f"{name!r} is in conflict in the end: {key}")


def check_decided(
    node: SimulatedNode, ops: list[LogEntry], name: str, given: Mapping[bytes, bytes]
) -> None:
    """Check the complete log of a node, and check that the node's state matches the log.

    :param name: the name of the database.
    :param given: see :class:`Decisions`.
    :raise Violation: a rule is broken.
    """
    database = node.core.catalogue.by_name[name.encode()]
    decisions = Decisions(given)
    for op in ops:
        if op.database_id == database.number and op.kind != CREATE_DATABASE:
            decisions.take(op)
    decisions.end()
    for key, decision in decisions.keys.items():
        entry = database.find(key)
        held = (b"", -1) if entry is None else (entry.value or b"", entry.version)
        if held != (decision.value, decision.version):
            raise Violation(f"{key!r} is {held}, and {decision} in the log")
