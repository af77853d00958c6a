"""Checks whether a history is linearizable: whether each operation may have happened at one moment
between its call and its response.

Keys are checked separately, because a history is linearizable if the history of each key is
(Herlihy and Wing, 1990). For one key this is the search of Wing and Gong (1993), with the cache of
Lowe (2017): an operation may be next if it was called before the first response that is not
explained yet, and if its response fits the state. If no operation fits, the search backtracks. The
same set of operations with the same state is tried only once. If the search fails, the furthest
response that it has reached is the one that cannot be explained. If it takes too many steps the
verdict is ``unknown``, which is not a pass.

An operation without a response may have happened at any time after its call, or never, so a dozen
of them would give thousands of possibilities. They are tried last, and most are equivalent:

- Operations with the same effect (two increments by 1, two writes whose values were never read) can
  be exchanged. They form a *class*, and are used in the order of their calls.
- A write whose value was read, and that no other operation writes, must come directly before such a
  read, or before an operation that failed because of it. It is tried only there.
- A write whose value was never read affects only versions and increments.
"""

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Final, NamedTuple, override

from tests.simulation.linearizability.history import (
    CONFLICT,
    GET_SAFE,
    INCREMENT,
    NOT_NUMERIC,
    SET,
    SET_SAFE,
    History,
    Operation,
)
from tests.simulation.linearizability.key_model import NOTHING, State, perform

STEPS: Final = 2_000_000
"""The maximum number of operations that the search tries for one key."""
_UNSEEN: Final = b"?"
"""A placeholder that replaces each written value that no client has read. Writes that differ only
in such values then count as equivalent, which shortens the search."""
SHOWN: Final = 8
"""How many operations each section of an explanation shows."""


class Verdict(Enum):
    """The result of the search."""

    LINEARIZABLE = "linearizable"
    NOT_LINEARIZABLE = "not linearizable"
    UNKNOWN = "unknown: the search was given up"


@dataclass(frozen=True, slots=True)
class Explanation:
    """The reason why the operations of a key are not linearizable.

    :ivar stuck: the operation with the impossible response.
    :ivar prefix: a sequence of operations that explains as many earlier responses as possible.
    :ivar state: the key's value and version after that sequence.
    :ivar around: the other operations that were in progress at that time.
    """

    key: bytes
    stuck: Operation
    prefix: tuple[Operation, ...]
    state: State
    around: tuple[Operation, ...]

    @override
    def __str__(self) -> str:
        value, version = self.state
        held = "nothing" if value is None else f"{value.decode()!r} at version {version}"
        before = self.prefix[-SHOWN:]
        left_out = len(self.prefix) - len(before)
        lines = [f"key {self.key.decode()}: this cannot have been answered:", f"    {self.stuck}"]
        lines.append("what explains all that was answered before it:")
        lines += [f"    ({left_out} before)"] if left_out else []
        lines += [f"    {operation}" for operation in before]
        lines.append(f"which leaves {held}")
        if self.around:
            lines.append("what was under way, and does not help:")
            lines += [f"    {operation}" for operation in self.around[:SHOWN]]
        return "\n".join(lines)


@dataclass(slots=True)
class Report:
    """The result for a history.

    :ivar failures: an explanation for each key that is not linearizable.
    :ivar given_up: the keys whose search took too many steps.
    :ivar steps: the number of tried operations.
    """

    failures: list[Explanation] = field(default_factory=list)
    given_up: list[bytes] = field(default_factory=list)
    steps: int = 0

    @property
    def verdict(self) -> Verdict:
        """The result for the whole history."""
        if self.failures:
            return Verdict.NOT_LINEARIZABLE
        return Verdict.UNKNOWN if self.given_up else Verdict.LINEARIZABLE

    @override
    def __str__(self) -> str:
        lines = [self.verdict.value, *map(str, self.failures)]
        lines += [f"key {key.decode()}: {Verdict.UNKNOWN.value}" for key in self.given_up]
        return "\n".join(lines)


def check(history: History, steps: int = STEPS) -> Report:
    """Check a history.

    :param steps: the maximum number of operations to try for one key.
    """
    report = Report()
    for key, operations in history.by_key().items():
        search = _Search(operations)
        verdict = search.run(steps)
        report.steps += search.steps
        if verdict is Verdict.UNKNOWN:
            report.given_up.append(key)
        elif verdict is Verdict.NOT_LINEARIZABLE:
            report.failures.append(search.explanation())
    return report


class _Order(NamedTuple):
    """A candidate order for some of the operations.

    :ivar taken: a bit mask of the operations in this order.
    :ivar before: this order without its last operation, and that last operation.
    """

    taken: int
    state: State
    before: tuple[_Order, Operation] | None


class _Class(NamedTuple):
    """A group of operations that got no response and have the same effect, so that the search can
    treat them as interchangeable.

    :ivar must_be_seen: whether they are tried only directly before an operation that observes them.
    :ivar members: each operation, with its bit in the mask ``_Order.taken``.
    """

    effect: Operation
    must_be_seen: bool
    members: list[tuple[int, Operation]]


def _classes(operations: Sequence[Operation]) -> list[_Class]:
    read = {one.response.value for one in operations if one.response is not None}
    written = Counter(one.value for one in operations if one.kind in (SET, SET_SAFE))
    kinds = {one.kind for one in operations}
    found: dict[str, _Class] = {}
    # Number from ``len(operations)``, because the lower bits of the mask ``_Order.taken`` belong to
    # the operations that have a response.
    for number, operation in enumerate(operations, len(operations)):
        if operation.response is not None:
            continue
        effect, must_be_seen = operation, False
        if operation.kind in (SET, SET_SAFE) and INCREMENT not in kinds:
            if operation.value in read:
                must_be_seen = written[operation.value] == 1
            elif kinds & {GET_SAFE, SET_SAFE}:
                effect = replace(operation, value=_UNSEEN)
            else:
                continue
        same = found.setdefault(effect.command(), _Class(effect, must_be_seen, []))
        same.members.append((1 << number, operation))
    return list(found.values())


class _Search:
    """The search for one key, whose operations are in the order of their calls."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        self.steps = 0
        self._operations = operations
        self._answered = [operation for operation in operations if operation.response is not None]
        self._classes = _classes(operations)
        self._furthest: tuple[Operation, _Order] | None = None

    def run(self, limit: int) -> Verdict:
        everything = (1 << len(self._answered)) - 1
        tried: set[tuple[int, State]] = set()
        stack = [iter([_Order(0, NOTHING, None)])]
        while stack:
            order = next(stack[-1], None)
            if order is None:
                stack.pop()
            elif order.taken & everything == everything:
                return Verdict.LINEARIZABLE
            elif self.steps >= limit:
                return Verdict.UNKNOWN
            elif order[:2] not in tried:
                tried.add(order[:2])
                stack.append(self._longer(order))
        return Verdict.NOT_LINEARIZABLE

    def _longer(self, order: _Order) -> Iterator[_Order]:
        """Yield each valid order that extends ``order`` by one operation."""
        taken, deadline, seen = order.taken, math.inf, []
        lowest_free = (~taken & (taken + 1)).bit_length() - 1
        for number in range(lowest_free, len(self._answered)):
            operation = self._answered[number]
            # A call and a response with the same timestamp count as concurrent.
            if operation.called > deadline:
                break
            if taken >> number & 1:
                continue
            if operation.closed < deadline:
                deadline, due = operation.closed, operation
            seen.append(operation.response)
            self.steps += 1
            state, response = perform(order.state, operation)
            if response == operation.response:
                yield _Order(taken | 1 << number, state, (order, operation))
        values = {response.value for response in seen if response is not None}
        one_failed = CONFLICT in seen or NOT_NUMERIC in seen
        for effect, must_be_seen, members in self._classes:
            free = [(bit, one) for bit, one in members if one.called <= deadline and ~taken & bit]
            if free and (not must_be_seen or one_failed or effect.value in values):
                bit, operation = free[0]
                self.steps += 1
                state, _ = perform(order.state, effect)
                if state != order.state:
                    yield _Order(taken | bit, state, (order, operation))
        if self._furthest is None or deadline > self._furthest[0].closed:
            self._furthest = due, order

    def explanation(self) -> Explanation:
        assert self._furthest is not None
        stuck, order = self._furthest
        state, prefix = order.state, []
        while order.before is not None:
            order, operation = order.before
            prefix.append(operation)
        known = {stuck, *prefix}
        around = [
            one for one in self._operations if one not in known and one.called <= stuck.closed
        ]
        return Explanation(stuck.key, stuck, tuple(reversed(prefix)), state, tuple(around))
