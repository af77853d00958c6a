"""Random interleavings of writes, arbiters, resolutions and restarts, compared with a model.

After each step the node must match the model in values, versions and the ordered open conflicts of
each key. Every open conflict must have reached each connected arbiter that may resolve it, unless
that arbiter is at its flow-control limit. Once all conflicts are resolved, no key is still marked
as conflicting, and each has the value of its last resolution and a higher version.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import wraps
from typing import Any, Final

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import IN_RESOLUTION, SET, LogEntry
from nuntwist.core.operations.writes.conflicts import Conflicts
from nuntwist.core.pipeline.arbitration import Arbitration
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.model.access.policy import ListPolicy
from nuntwist.model.database import StoredDatabase
from nuntwist.testing import FrameConnection, LineConnection
from tests.support.memory_nodes.restarts import killed, snapshot, start
from tests.support.memory_nodes.simulated_files import SimulatedFiles

KEYS: Final = ("a", "ab", "b")
USERS: Final = ("t", "ana secret")
"""The logins of the arbiters. Ana may resolve only keys that begin with ``a``."""
NO_ARBITER: Final = "error An conflitct happend and there is no arbiter client not connected \n"
GONE: Final = -1


@dataclass
class Key:
    """The expected state of a key.

    :ivar pending: its open conflicts, as (number, message), the oldest first.
    :ivar before: the version that it had before those conflicts.
    """

    value: str | None = None
    version: int = GONE
    before: int = GONE
    pending: list[tuple[str, str]] = field(default_factory=list)

    def next_version(self, asked: int) -> int | None:
        """Return the version that a write would get, or None if the write conflicts."""
        if asked < -1 or self.pending:
            return None
        if asked == -1:
            return self.version + 1
        return asked + 1 if asked + 1 > self.version else None


class Arbiter:
    """A connected arbiter, and the conflicts that it has received, by number."""

    def __init__(self, client: FrameConnection, user: str) -> None:
        self.client = client
        self.user = user
        self.sent: dict[str, str] = {}

    def may(self, key: str) -> bool:
        return self.user == "t" or key.startswith("a")

    def take(self) -> None:
        self.note(self.client.received())

    def note(self, texts: list[str]) -> None:
        for text in texts:
            if text.startswith("resolve "):
                self.sent[text.split(" ")[1]] = text


class Case:
    """The node and the model.

    :ivar window: the maximum number of unresolved conflicts that are sent to one arbiter.
    """

    def __init__(self, window: int) -> None:
        self.window = window
        self.files = SimulatedFiles()
        self.model = {key: Key() for key in KEYS}
        self.arbiters: list[Arbiter] = []
        self._begin()
        admin = self.node.admin("create-db d t arbiter", "use-db d t")
        assert admin.ask("create-user ana secret") == "ok \n"
        assert admin.ask("set-permissions ana a a*") == "ok \n"
        admin.close()
        self._connect()

    def _begin(self) -> None:
        self.node = start(self.files, limits=Limits(arbiter_conflicts=self.window))

    def _connect(self) -> None:
        self.writer: LineConnection = self.node.tcp()
        assert self.writer.ask("use-db d t") == "ok \n"

    @property
    def database(self) -> StoredDatabase:
        return self.node.core.catalogue.by_name[b"d"]

    def able(self, key: str) -> list[Arbiter]:
        return [arbiter for arbiter in self.arbiters if arbiter.may(key)]

    # -- writers ---------------------------------------------------------------------------------

    def write(self, key: str, asked: int, value: str) -> None:
        command = f"set {key} {value}" if asked == -1 else f"set-safe {key} {asked} {value}"
        self._written(key, asked, value, self.writer.ask(command))

    def increment(self, key: str, amount: int) -> None:
        held = self.model[key]
        response = self.writer.ask(f"increment {key} {amount}")
        if held.value is not None and not held.value.lstrip("-").isdigit():
            assert response == "error Key is not numeric \n"
        else:
            # If the increment conflicts, the arbiter is shown the resulting value.
            self._written(key, -1, str(int(held.value or 0) + amount), response)

    def _written(self, key: str, asked: int, value: str, response: str) -> None:
        held = self.model[key]
        version = held.next_version(asked)
        if version is not None:
            assert response == "ok \n"
            held.value, held.version = value, version
        elif not held.pending and not self.arbiters:
            assert response == NO_ARBITER
        else:
            self._queued(key, asked, value, response)

    def _queued(self, key: str, asked: int, value: str, response: str) -> None:
        held = self.model[key]
        begin = f"error $$conflitct unresolved $conflicts_{key}_"
        assert response.startswith(begin), response
        number = response.removeprefix(begin).removesuffix(" \n")
        old, shown = held.value or "", held.version
        if held.pending:
            old = f"$conflicts_{key}_{held.pending[-1][0]}"
            shown = asked + len(held.pending)
        else:
            held.before, held.version, held.value = held.version, IN_RESOLUTION, old
        message = f"resolve {number} d {shown} {key} {old} {value}"
        held.pending.append((number, message))

    def remove(self, key: str) -> None:
        held = self.model[key]
        response = self.writer.ask(f"remove {key}")
        if held.pending:
            assert response == "error key is in conflict resolution \n"
        else:
            assert response == "ok \n"
            self.model[key] = Key()

    # -- arbiters --------------------------------------------------------------------------------

    def come(self, user: str) -> None:
        client = self.node.ws()
        assert client.ask(f"use-db d {user}") == ["ok \n"]
        arbiter = Arbiter(client, user)
        client.send("arbiter")
        self.arbiters.append(arbiter)

    def leave(self, number: int) -> None:
        if self.arbiters:
            self.arbiters.pop(number % len(self.arbiters)).client.close()

    def response(self, which: int, place: int, version: int | None, value: str) -> None:
        """Let an arbiter resolve a conflict that it has received, possibly a second time."""
        if not self.arbiters:
            return
        arbiter = self.arbiters[which % len(self.arbiters)]
        if not arbiter.sent:
            return
        message = list(arbiter.sent.values())[place % len(arbiter.sent)]
        self.resolve(arbiter, message, version, value)

    def resolve(self, arbiter: Arbiter, message: str, version: int | None, value: str) -> None:
        _, number, _, shown, key, *_ = message.split(" ")
        given = int(shown) if version is None else version
        command = f"resolve {number} d {key} {given} {value}"
        arbiter.take()
        response, *notifications = arbiter.client.ask(command)
        arbiter.note(notifications)
        held = self.model[key]
        if number not in [open_number for open_number, _ in held.pending]:
            assert response == f"error no such conflict: $conflicts_{key}_{number} \n"
            return
        assert response == "ok \n"
        held.pending = [one for one in held.pending if one[0] != number]
        held.value = value
        if not held.pending:
            held.version = max(given, held.before) + 1
            assert held.version > held.before

    # -- restarts --------------------------------------------------------------------------------

    def restart(self, snapshotted: bool) -> None:
        if snapshotted:
            snapshot(self.node)
        self.files = killed(self.files)
        self.arbiters.clear()
        self._begin()
        self._connect()

    def open_numbers(self) -> list[str]:
        return [number for held in self.model.values() for number, _ in held.pending]

    # -- invariants ------------------------------------------------------------------------------

    def check(self) -> None:
        for arbiter in self.arbiters:
            arbiter.take()
        database = self.database
        for key, held in self.model.items():
            entry = database.find(key.encode())
            seen = (None, GONE) if entry is None else (entry.value, entry.version)
            expected = None if held.value is None else held.value.encode()
            assert seen == (expected, held.version), key
            names = [f"$conflicts_{key}_{number}".encode() for number, _ in held.pending]
            assert database.conflicts.get(key.encode(), []) == names
            messages = [(database.value(name) or b"").decode() for name in names]
            assert messages == [message for _, message in held.pending]
            for number, message in held.pending:
                for arbiter in self.able(key):
                    was_sent = arbiter.sent.get(number) == message
                    assert was_sent or self.is_full(arbiter), f"{number} of {key} was not sent"
        for arbiter in self.arbiters:
            for text in arbiter.sent.values():
                assert arbiter.may(text.split(" ")[4])

    def is_full(self, arbiter: Arbiter) -> bool:
        """Return whether the arbiter has reached its limit of unresolved conflicts."""
        return len(set(self.open_numbers()) & arbiter.sent.keys()) >= self.window

    def end(self) -> None:
        """Let one new arbiter resolve all remaining conflicts, and check the final state."""
        while self.arbiters:
            self.leave(0)
        self.come("t")
        self.check()
        (arbiter,) = self.arbiters
        number = 0
        while number < len(arbiter.sent):
            waiting = len(
                [open_number for open_number in self.open_numbers() if open_number in arbiter.sent]
            )
            assert waiting <= self.window, "it was sent more than its window holds"
            self.resolve(arbiter, list(arbiter.sent.values())[number], 0, f"last-{number}")
            number += 1
            self.check()
        assert not self.database.conflicts
        assert all(not held.pending for held in self.model.values())
        self.restart(snapshotted=False)
        self.check()
        for key, held in self.model.items():
            if held.value is not None:
                expected = f"value-version {held.version} {held.value}\nok \n"
                assert self.writer.ask(f"get-safe {key}") == expected


Step = tuple[str, tuple[Any, ...]]
VALUES = st.integers(0, 99).map(str)
KEY = st.sampled_from(KEYS)


def step(word: str, *details: st.SearchStrategy[Any]) -> st.SearchStrategy[Step]:
    return st.tuples(st.just(word), st.tuples(*details))


WINDOWS = st.sampled_from([1, 2, 500])
WRITE = step("write", KEY, st.sampled_from([-5, -1, 0, 1, 2, 7]), VALUES | st.just("text"))
CLASH = step("write", KEY, st.just(-5), VALUES)
COME = step("come", st.sampled_from(USERS))
RESPONSE = step(
    "response", st.integers(0, 3), st.integers(0, 9), st.sampled_from([None, -1, 0, 3, 20]), VALUES
)
STEP = st.one_of(
    WRITE,
    CLASH,
    CLASH,
    COME,
    COME,
    RESPONSE,
    RESPONSE,
    step("increment", KEY, st.integers(-9, 9)),
    step("remove", KEY),
    step("leave", st.integers(0, 3)),
    step("restart", st.booleans()),
)
MANY = st.lists(STEP, min_size=10, max_size=30)
STEPS = st.lists(STEP, max_size=30) | MANY


def play(window: int, steps: list[Step]) -> None:
    """Run the steps, and compare the node with the model after each."""
    case = Case(window)
    for word, details in steps:
        getattr(case, word)(*details)
        case.check()
    case.end()


@given(WINDOWS, STEPS)
def test_no_conflict_is_lost_and_none_is_decided_twice(window: int, steps: list[Step]) -> None:
    play(window, steps)


# -- planted faults ----------------------------------------------------------------------------

Patch = pytest.MonkeyPatch


def forget_the_version_before(patch: Patch) -> None:
    """Planted bug: a conflict does not record the version that its key had before."""
    original = StateMachine.change

    def change(
        self: StateMachine, database: StoredDatabase, kind: int, key: bytes, *rest: Any
    ) -> LogEntry:
        if rest and rest[0] and rest[0].startswith(b"resolve "):
            rest = rest[0], 0
        return original(self, database, kind, key, *rest)

    patch.setattr(StateMachine, "change", change)


def lose_one_of_a_chain_at_a_restart(patch: Patch) -> None:
    """Planted bug: a restart keeps only the first open conflict of each key."""
    original = StoredDatabase.sort_by_age

    def mend(self: StoredDatabase) -> None:
        original(self)
        for pending in self.conflicts.values():
            del pending[1:]

    patch.setattr(StoredDatabase, "sort_by_age", mend)


def forget_the_order_at_a_restart(patch: Patch) -> None:
    """Planted bug: a restart does not sort the open conflicts by age."""

    def mend(self: StoredDatabase) -> None:
        for pending in self.conflicts.values():
            pending.sort(key=lambda name: name[::-1])

    patch.setattr(StoredDatabase, "sort_by_age", mend)


def send_to_anybody(patch: Patch) -> None:
    """Planted bug: permissions are ignored."""
    patch.setattr(ListPolicy, "allows", lambda self, action, key: True)


def take_each_response(patch: Patch) -> None:
    """Planted bug: a second resolution of the same conflict is applied."""
    original = Conflicts.resolve

    @wraps(original)
    def resolve(self: Any, client: Any, *arguments: Any) -> Any:
        try:
            return original(self, client, *arguments)
        except Exception:
            _, _, key, version, value = arguments
            self.writer.state.change(client.identity.database, SET, key, value, version + 1)
            raise

    patch.setattr(Conflicts, "resolve", resolve)


def send_only_new_ones(patch: Patch) -> None:
    """Planted bug: waiting conflicts are not sent when an arbiter has room again."""
    patch.setattr(Arbitration, "_send_later", lambda self, client: None)


def send_all_at_once(patch: Patch) -> None:
    """Planted bug: the flow-control limit is ignored."""
    original = Arbitration.__init__

    def init(self: Arbitration, *details: Any) -> None:
        original(self, *details)
        self._most = 1_000_000

    patch.setattr(Arbitration, "__init__", init)


FAULTS: Final = (
    forget_the_version_before,
    lose_one_of_a_chain_at_a_restart,
    forget_the_order_at_a_restart,
    send_to_anybody,
    take_each_response,
    send_only_new_ones,
    send_all_at_once,
)


@pytest.mark.many_cases
@pytest.mark.parametrize("fault", FAULTS, ids=[fault.__name__ for fault in FAULTS])
def test_the_comparison_with_the_model_finds_a_planted_fault(
    fault: Callable[[Patch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    fault(monkeypatch)

    @settings(max_examples=400, phases=[Phase.generate], database=None, derandomize=True)
    @given(WINDOWS, MANY)
    def found(window: int, steps: list[Step]) -> None:
        play(window, steps)

    with pytest.raises(AssertionError):
        found()
