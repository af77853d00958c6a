"""Rights come and go at random, while pages lag, watch and unwatch.

No page is sent a value or a message without the right to it, a watch ends only if it is forbidden,
and a page that watches again on ``granted`` ends up with exactly the watches that it is allowed.
"""

import json
import random
import re
from collections import Counter
from dataclasses import dataclass
from itertools import count
from typing import Any

import pytest

from nuntwist.core.sessions import subscriptions
from nuntwist.core.sessions.backlogs import Backlogs
from nuntwist.core.sessions.watch_guards import Guard
from nuntwist.core.sessions.watch_rights import WatchRights
from nuntwist.core.watches import catch_up, chunk_cache, notifications, step_writer
from nuntwist.core.watches.notifications import Notifications
from tests.support.memory_nodes.rooms import KINDS, Rooms, watch_params

pytestmark = pytest.mark.many_cases

ROOMS = "abc"
USERS = ("ann", "bob", "cat", "dan")
NOTES = 12
STEPS = 150
SEEDS = 25
_TEXT = re.compile(r"([a-c])#([0-9]+)")
"""Each note and each published message names its room, and the number of the first state in which
it exists."""

State = dict[str, Any]


def may_list(state: State, user: str, room: str) -> bool:
    if f"bans/{user}" in state:
        return False
    is_open = state.get(f"rooms/{room}") == {"open": True}
    return is_open or f"members/{room}/{user}" in state or f"admins/{user}" in state


@dataclass
class Watch:
    """A watch that a page wants.

    :ivar status: ``asked``, ``live``, ``refused`` or ``leaving``.
    :ivar name: the pattern, the key, or the id of the window.
    """

    kind: str
    room: str
    status: str = "asked"
    name: str = ""

    def part_of(self, values: State) -> State:
        """Return the values that this watch covers."""
        prefix = f"notes/{self.room}/"
        if self.kind == "key":
            return {key: value for key, value in values.items() if key == prefix + "1"}
        return {key: value for key, value in values.items() if key.startswith(prefix)}


class Page:
    """A visitor that keeps a copy of what it watches, and checks each message that it is sent."""

    def __init__(self, trial: Trial, name: str) -> None:
        self.user = f"signed:{name}"
        self.connection = trial.site.visitor(name)
        self.watches: dict[tuple[str, str], Watch] = {}
        self.is_slow = False
        self._trial = trial
        self._ids = count(100)
        self._requests: dict[int, Watch] = {}
        self._copy: State = {}
        self._batch: State = {}
        self._lacks_position = False
        self._results: dict[str, Any] = {}
        session = self.connection.protocol.session
        write = session.write

        def fill_the_line(data: bytes) -> None:
            write(data)
            if self.is_slow:
                self.connection.protocol.pauseProducing()

        session.write = fill_the_line

    def toggle(self, kind: str, room: str) -> None:
        """Start a watch, or cancel it if it is live."""
        watch = self.watches.get((kind, room))
        if watch is None:
            self._ask(self.watches.setdefault((kind, room), Watch(kind, room)))
        elif watch.status == "live":
            watch.status = "leaving"
            self._send(watch, "unwatch", watch_params(kind, room))

    def _ask(self, watch: Watch) -> None:
        watch.status = "asked"
        self._send(watch, "watch", watch_params(watch.kind, watch.room))

    def _send(self, watch: Watch, method: str, params: Any) -> None:
        number = next(self._ids)
        self._requests[number] = watch
        self.connection.send(json.dumps({"id": number, "method": method, "params": params}))

    def _with_status(self, *statuses: str) -> list[Watch]:
        return [watch for watch in self.watches.values() if watch.status in statuses]

    def receive(self) -> bool:
        """Check and apply the new messages; return whether there were any."""
        self.connection.deliver(b"")
        messages = self.connection.messages()
        for message in messages:
            self._check_for_leaks(message)
            params = message.get("params", {})
            self._trial.seen[params.get("event") or message.get("method", "response")] += 1
            if "id" in message:
                self._on_response(self._requests.pop(message["id"]), message)
            elif message["method"] == "changes":
                self._on_changes(params)
            elif message["method"] == "ended":
                self._on_ended(params)
            elif params.get("event") == "granted":
                for watch in self._with_status("refused"):
                    self._ask(watch)
        return bool(messages)

    def _check_for_leaks(self, message: Any) -> None:
        trial = self._trial
        for room, first_state in _TEXT.findall(json.dumps(message)):
            states = trial.states[max(int(first_state), trial.step_began) :]
            assert any(may_list(state, self.user, room) for state in states), ("a leak", message)

    def _on_response(self, watch: Watch, message: Any) -> None:
        if watch.status == "leaving":
            assert "result" in message, message
            del self.watches[watch.kind, watch.room]
        elif "result" in message:
            watch.status = "live"
            watch.name = message["result"].get("window", "")
            if not watch.name:
                (watch.name,) = watch_params(watch.kind, watch.room)["patterns"]
                self._batch = dict.fromkeys(watch.part_of(self._copy)) | self._batch
            self._apply(message["result"]["position"])
        elif message["error"]["data"]["kind"] == "forbidden":
            watch.status = "refused"
        else:
            assert message["error"]["data"]["kind"] == "unavailable", message
            self._ask(watch)

    def _on_changes(self, params: Any) -> None:
        self._lacks_position = True
        for change in params["changes"]:
            self._batch[change["key"]] = change.get("value")
        for window in params.get("windows", ()):
            self._results[window["id"]] = window.get("value")
        if "position" in params:
            self._apply(params["position"])
        else:
            self._trial.seen["chunk"] += 1

    def _apply(self, position: str) -> None:
        self._copy = {key: value for key, value in (self._copy | self._batch).items() if value}
        self._batch = {}
        self._lacks_position = False
        state = self._trial.state_at[int(position.split("-")[1])]
        for watch in self._with_status("live"):
            assert may_list(state, self.user, watch.room), ("not ended", watch)
            if watch.kind != "function":
                self._check_values(watch, state)

    def _check_values(self, watch: Watch, state: State) -> None:
        expected = watch.part_of(state)
        shown = watch.part_of(self._copy)
        if watch.kind == "query":
            # A row that leaves a window is not sent as a removed key.
            shown = {key: shown.get(key) for key in expected}
        assert shown == expected, ("other values", watch)

    def _on_ended(self, params: Any) -> None:
        trial = self._trial
        if "error" not in params:
            assert self._with_status("asked"), "all watches have ended, although none was loading"
            trial.seen["all ended"] += 1
            self._batch = {}
            self._lacks_position = False
            for watch in self._with_status("live", "refused"):
                self._ask(watch)
            return
        (watch,) = [
            watch
            for watch in self._with_status("live", "leaving")
            if [watch.name] == params["patterns"]
        ]
        states = trial.states[trial.step_began :]
        assert not all(may_list(state, self.user, watch.room) for state in states), "needless end"
        trial.seen["ended in a batch"] += self._lacks_position
        if watch.status == "live":
            watch.status = "refused"

    def check_at_rest(self) -> None:
        """Check that the page has exactly the watches that it is allowed, and that all are
        current."""
        state = self._trial.states[-1]
        assert not self._lacks_position, "no position"
        for watch in self.watches.values():
            is_allowed = may_list(state, self.user, watch.room)
            assert watch.status == ("live" if is_allowed else "refused"), ("other status", watch)
            if is_allowed and watch.kind == "function":
                texts = [state.get(f"notes/{watch.room}/{number}") for number in range(3)]
                assert self._results[watch.name] == texts, ("other values", watch)
            elif is_allowed:
                self._check_values(watch, state)


class Trial:
    """A node with four pages, and the history of its database.

    :ivar states: the contents of the database after each write.
    :ivar state_at: the same states, by their log index.
    :ivar step_began: the number of the first state in which the unread messages may have been sent.
    :ivar seen: how often each kind of message has occurred.
    """

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.site = Rooms()
        self.states: list[State] = [{}]
        self.state_at: dict[int, State] = {self.site.node.core.journal.index: {}}
        self.step_began = 0
        self.seen = Counter[str]()
        self.pages = [Page(self, name) for name in USERS]

    def run(self) -> None:
        actions = [self._write_notes] * 3 + [self._change_a_right, self._toggle_a_watch] * 3
        actions += [self._publish, self._change_a_line] + [self._read_a_little] * 2
        for step in range(1, STEPS + 1):
            with self.site.one_iteration():
                for action in self.rng.choices(actions, k=self.rng.choice((1, 1, 2, 4))):
                    action(self.rng.choice(self.pages))
            self._receive()
            if step % 30 == 0:
                self._come_to_rest()
        for page in self.pages:
            page.connection.close()
        self.site.node.settle()
        assert self.site.subscriptions.total == 0, "memory is left"

    def _receive(self) -> None:
        self.site.node.clock.advance(0.01)
        while sum([page.receive() for page in self.pages]):
            self.site.node.settle()
        self.step_began = len(self.states) - 1

    def _come_to_rest(self) -> None:
        for page in self.pages:
            page.is_slow = False
            page.connection.protocol.resumeProducing()
        for _ in range(5):
            self._receive()
        for page in self.pages:
            page.check_at_rest()

    def _commit(self, changes: State) -> None:
        operations = [
            {"op": "set", "key": key, "value": value} if value else {"op": "remove", "key": key}
            for key, value in changes.items()
        ]
        self.site.back_end.call("transaction", operations=operations)
        self._record(changes)

    def _record(self, changes: State) -> None:
        state = {key: value for key, value in (self.states[-1] | changes).items() if value}
        self.states.append(state)
        self.state_at[self.site.node.core.journal.index] = state

    def _notes(self, room: str) -> State:
        numbers = self.rng.sample(range(NOTES), self.rng.choice((1, 2, NOTES)))
        text = f"{room}#{len(self.states)} ".ljust(60, ".")
        return {f"notes/{room}/{n}": self.rng.choice((text, text, text, None)) for n in numbers}

    def _write_notes(self, page: Page) -> None:
        self._commit(self._notes(self.rng.choice(ROOMS)))

    def _change_a_right(self, page: Page) -> None:
        rng = self.rng
        room = rng.choice(ROOMS)
        membership = {f"members/{room}/{page.user}": rng.random() < 0.6}
        openness = {f"rooms/{room}": rng.choice(({"open": True}, {"open": False}, None))}
        ban = {f"bans/{page.user}": rng.random() < 0.2}
        superuser = {f"admins/{page.user}": rng.random() < 0.3}
        changes = rng.choice((membership, membership, openness, openness, ban, superuser))
        self._commit((self._notes(room) if rng.random() < 0.5 else {}) | changes)
        self.seen["change of a right"] += 1
        if rng.random() < 0.3:
            self._publish_in(room)

    def _publish(self, page: Page) -> None:
        self._publish_in(self.rng.choice(ROOMS))

    def _publish_in(self, room: str) -> None:
        text = f"{room}#{len(self.states)}"
        self.site.back_end.call("publish", key=f"notes/{room}/1", value=text)
        self._record({})
        self.seen["postponed check"] += bool(self.site.subscriptions.rights.unchecked)

    def _toggle_a_watch(self, page: Page) -> None:
        page.toggle(self.rng.choice(KINDS), self.rng.choice(ROOMS))

    def _change_a_line(self, page: Page) -> None:
        page.is_slow = not page.is_slow
        page.connection.protocol.resumeProducing()

    def _read_a_little(self, page: Page) -> None:
        page.connection.protocol.resumeProducing()


def run_trials(monkeypatch: pytest.MonkeyPatch, seeds: range) -> Counter[str]:
    monkeypatch.setattr(catch_up, "STEP_BYTES", 100)
    monkeypatch.setattr(step_writer, "SHORT_REST", 50)
    monkeypatch.setattr(chunk_cache, "MAX_CHUNK", 200)
    seen = Counter[str]()
    for seed in seeds:
        # With the low limit, most checks of rights are postponed.
        monkeypatch.setattr(subscriptions, "AT_ONCE", 1 if seed % 2 else 1_000)
        trial = Trial(seed)
        try:
            trial.run()
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise
        seen += trial.seen
    return seen


def test_pages_get_what_they_may_read_and_nothing_else(monkeypatch: pytest.MonkeyPatch) -> None:
    seen = run_trials(monkeypatch, range(SEEDS))
    for outcome in ("ended", "granted", "message", "chunk", "ended in a batch", "postponed check"):
        assert seen[outcome] >= 5, (outcome, seen)


REVIEW = Notifications.review


@pytest.mark.parametrize(
    ("place", "name", "fault", "failure"),
    [
        (Backlogs, "discard", lambda *_: None, "a leak"),
        (Guard, "on_change", lambda *_: None, "a leak|not ended"),
        (notifications, "_may_read", lambda *_: True, "a leak"),
        (Notifications, "review", lambda self, session=None: REVIEW(self), "a leak|not ended"),
        (WatchRights, "await_right", lambda *_: None, "other status"),
        (WatchRights, "stop_awaiting", lambda *_: None, "memory is left"),
    ],
)
def test_the_model_finds_a_planted_fault(
    monkeypatch: pytest.MonkeyPatch, place: object, name: str, fault: object, failure: str
) -> None:
    monkeypatch.setattr(place, name, fault)
    with pytest.raises(AssertionError, match=failure):
        run_trials(monkeypatch, range(4 * SEEDS))
