"""Writers for the crash tests, and the check of a node's data after it was killed.

An :class:`Author` generates commands from a seed and tracks their expected effect. A
:class:`Writer` is a thread that sends an author's commands over one transport until the node dies,
and records the responses.

An author's commands are applied in order. After a restart, :func:`check` therefore requires the
author's keys to equal the result of its first N commands, where N is at least the number of
acknowledged commands. This detects writes that were lost, reordered, partly applied, or applied
twice (which changes a version). The next round starts from the state that was found.
"""

import random
import threading
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from http.client import HTTPException
from typing import ClassVar, NamedTuple

from tests.support.processes.harness import OK, PASSWORD, USER, Frames, Lines, Process, frame

Key = tuple[str, str]
"""A database name and a key. The empty key stands for the database itself."""
Entry = tuple[str, int]
"""A value and its version. For a database, the value is its token and strategy, with version 0."""
State = dict[Key, Entry]

KEYS = 60
"""The number of keys that each command generator (``Author``) uses in a database. It is small, so
that the keys are often overwritten and removed."""
SHARED = "shared"
"""The key of a counter that several writers increment. It is checked separately from the keys that
have a single writer."""
SHARED_IN = "red"
"""The database that contains the shared counter."""
STRATEGIES = ("none", "newer", "arbiter")
PAUSE = 0.04
"""The longest pause after a batch of commands, in seconds. The pauses keep the log below twice its
size limit, at which it would block writes."""
RESPONSES = {
    "create-db": [b"create-db success\n", OK],
    "drop-db": [b"drop-db success\n", OK],
}
"""The expected responses of the commands that return more than ``ok``."""


class Step(NamedTuple):
    """A command, and the database that must be selected for it (empty if none is needed)."""

    database: str
    text: str


def apply(state: State, step: Step) -> None:
    """Apply a command to the model ``state``, as the protocol specifies."""
    word, name, *rest = step.text.split(" ", 2)
    if word == "create-db":
        state[name, ""] = rest[0], 0
        return
    if word == "drop-db":
        for gone in [one for one in state if one[0] == name]:
            del state[gone]
        return
    key = step.database, name
    value, version = state.get(key, ("0", -1))
    if name == SHARED:
        return
    if word == "remove":
        state.pop(key, None)
    elif word == "increment":
        state[key] = str(int(value) + int(rest[0])), version + 1
    elif word == "set-safe":
        given, _, value = rest[0].partition(" ")
        state[key] = value, int(given) + 1
    else:
        state[key] = rest[0], version + 1


# -- records and their check -----------------------------------------------------------------------


@dataclass
class Record:
    """The commands that one ``Author`` generated in one round, which ends when the node is killed.

    :ivar known: the state of the author's keys before the round.
    :ivar sent: the commands that were sent, completely or partly.
    :ivar acknowledged: how many of those commands received a response.
    :ivar wrong: the unexpected responses.
    """

    name: str
    known: State
    sent: list[Step] = field(default_factory=list)
    acknowledged: int = 0
    wrong: list[str] = field(default_factory=list)


def check(record: Record, found: State) -> tuple[int, int]:
    """Check that the keys ``found`` after a restart are the result of a prefix of the commands in
    ``record``.

    :return: the lengths of the shortest and the longest matching prefix.
    :raise AssertionError: if no prefix that includes all acknowledged commands matches.
    """
    assert not record.wrong, f"{record.name} was answered {record.wrong[:3]}"
    state = dict(record.known)
    for step in record.sent[: record.acknowledged]:
        apply(state, step)
    promised = dict(state)
    fitting = [record.acknowledged] if state == found else []
    for number, step in enumerate(record.sent[record.acknowledged :], record.acknowledged + 1):
        apply(state, step)
        if state == found:
            fitting.append(number)
    if fitting:
        return fitting[0], fitting[-1]
    differ = [key for key in {**promised, **found} if promised.get(key) != found.get(key)]
    shown = "; ".join(
        f"{database}/{key or '(itself)'}: {promised.get((database, key))} was acknowledged,"
        f" {found.get((database, key))} was found"
        for database, key in differ[:5]
    )
    raise AssertionError(
        f"{record.name}: what was found is not what {record.acknowledged} to {len(record.sent)}"
        f" of its commands leave; {len(differ)} differ from what was acknowledged: {shown}"
    )


# -- authors ---------------------------------------------------------------------------------------


class Author:
    """Generates random commands on its own keys, in databases that are never dropped.

    :param databases: the names of the databases to write to.
    :ivar record: the record of the current round.
    """

    is_admin: ClassVar[bool] = False

    def __init__(self, name: str, seed: int, databases: Sequence[str]) -> None:
        self.name = name
        self.databases = tuple(databases)
        self._rng = random.Random(f"{seed} {name}")
        self._at = self.databases[0]
        self._serial = 0
        self.begin({})

    def begin(self, known: State) -> None:
        """Start recording the commands until the next kill. ``known`` is the verified state of the
        keys at this point."""
        self.record = Record(self.name, known)
        self._ahead = dict(known)

    def owns(self, key: Key) -> bool:
        """Whether the key belongs to this generator, so that no other generator writes it."""
        return key[1].startswith(f"{self.name}-")

    def token(self, database: str, state: State | None = None) -> str:
        """Return a database's token in ``state``, by default after all commands sent so far."""
        return "tok"

    def tokens(self, database: str) -> list[str]:
        """Return the tokens that a database may have after a kill."""
        return ["tok"]

    def next_step(self) -> Step:
        """Generate the next command, and record it as sent."""
        self._serial += 1
        step = self._make_up()
        apply(self._ahead, step)
        self.record.sent.append(step)
        return step

    def _make_up(self) -> Step:
        if self._rng.random() < 0.05:
            self._at = self._rng.choice(self.databases)
        return Step(self._at, self._change(self._at))

    def _change(self, database: str) -> str:
        rng = self._rng
        kind = rng.randrange(20)
        if kind == 0 and database == SHARED_IN:
            return f"increment {SHARED}"
        if kind <= 2:
            return f"increment {self.name}-total {rng.randrange(-5, 100)}"
        key = f"{self.name}-{rng.randrange(KEYS)}"
        if kind <= 4:
            return f"remove {key}"
        value = f"{self._serial}{'.' * rng.randrange(160)}"
        if kind == 5:
            version = self._ahead.get((database, key), ("", -1))[1]
            return f"set-safe {key} {version + rng.randrange(2)} {value}"
        return f"set {key} {value}"


class Churner(Author):
    """A command generator that creates, fills and drops databases, and reuses their names."""

    is_admin = True

    def owns(self, key: Key) -> bool:
        """Whether the key is in one of the databases that this generator creates and drops."""
        return key[0] in self.databases

    def token(self, database: str, state: State | None = None) -> str:
        """Return a database's token, or "" if the database does not exist. A database gets a new
        token each time it is created."""
        stored = (self._ahead if state is None else state).get((database, ""))
        return stored[0].partition(" ")[0] if stored else ""

    def tokens(self, database: str) -> list[str]:
        """Return every token that the database has had since the node last started, the newest
        first."""
        found = [self.token(database, self.record.known)]
        for step in self.record.sent:
            word, name, *rest = step.text.split(" ")
            if word == "create-db" and name == database:
                found.append(rest[0])
        return [token for token in reversed(found) if token]

    def _make_up(self) -> Step:
        rng = self._rng
        if rng.random() < 0.15:
            self._at = rng.choice(self.databases)
        if (self._at, "") not in self._ahead:
            strategy = rng.choice(STRATEGIES)
            return Step("", f"create-db {self._at} t{self._serial} {strategy}")
        if rng.random() < 0.06:
            return Step("", f"drop-db {self._at}")
        return Step(self._at, self._change(self._at))


# -- writers ---------------------------------------------------------------------------------------


class Writer(threading.Thread):
    """A thread that sends the commands generated by an ``Author``, until the node dies or
    ``stopping`` is set."""

    batch: ClassVar[int] = 20

    def __init__(self, author: Author, node: Process) -> None:
        super().__init__(name=author.name, daemon=True)
        self.author, self.node = author, node
        self.stopping = self.resting = False
        self._rest = random.Random(author.name)
        self._expected: deque[tuple[Step | None, list[bytes]]] = deque()

    def run(self) -> None:
        """Connect, and send batches of commands."""
        try:
            self.connect()
            selected = ""
            while not self.stopping:
                texts = []
                for _ in range(self.batch):
                    # Generate one command at a time, because a command can recreate a database with
                    # a new token, and ``use-db`` needs the token that is valid at that point.
                    step = self.author.next_step()
                    if step.database not in ("", selected):
                        selected = step.database
                        texts.append(f"use-db {selected} {self.author.token(selected)}")
                        self._expected.append((None, [OK]))
                    elif step.text == f"drop-db {selected}":
                        selected = ""
                    texts.append(step.text)
                    self._expected.append((step, RESPONSES.get(step.text.split(" ")[0], [OK])))
                self.write(texts)
                self.take(leave=self.in_flight)
                time.sleep(self._rest.random() * PAUSE)
                while self.resting and not self.stopping and self.node.child is not None:
                    time.sleep(PAUSE)
            self.take(leave=0)
        except OSError, HTTPException, AssertionError:
            # The connection was lost. Responses that arrived before that still count.
            self.take_the_rest()

    def connect(self) -> None:
        """Connect to the node."""
        raise NotImplementedError

    def write(self, texts: list[str]) -> None:
        """Send commands."""
        raise NotImplementedError

    in_flight: ClassVar[int] = 0
    """The number of commands that may still be pending when the next batch is sent."""

    def take(self, leave: int) -> None:
        """Read responses until only ``leave`` commands are pending."""
        while len(self._expected) > leave:
            self.note(self.response())

    def response(self) -> list[bytes]:
        """Wait for the response to one command, and return it."""
        raise NotImplementedError

    def take_the_rest(self) -> None:
        """Read the responses that the node sent before it died."""

    def note(self, response: list[bytes]) -> None:
        """Record the response to the oldest pending command."""
        step, right = self._expected.popleft()
        if response != right:
            self.author.record.wrong.append(f"{response!r} to {step or 'use-db'}")
        if step is not None:
            self.author.record.acknowledged += 1


class LineWriter(Writer):
    """A writer that pipelines its commands over TCP."""

    in_flight = 20
    _client: Lines | Frames

    def connect(self) -> None:
        """Open the TCP connection, which is used until the node is killed."""
        self._client = self.node.tcp()
        self._authorise()

    def _authorise(self) -> None:
        if self.author.is_admin:
            assert self._client.ask(f"auth {USER} {PASSWORD}") == [b"valid auth\n", OK]

    def write(self, texts: list[str]) -> None:
        """Send all commands in one write."""
        self._client.socket.sendall("".join(f"{text}\n" for text in texts).encode())

    def response(self) -> list[bytes]:
        """Return the next response from the connection."""
        return self._client.response()

    def take_the_rest(self) -> None:
        """Read responses until the connection ends."""
        try:
            while self._expected:
                self.note(self.response())
        except OSError, AssertionError, AttributeError:
            # The connection has ended. AttributeError means that it was never established.
            return


class FrameWriter(LineWriter):
    """A writer that pipelines its commands over WebSocket."""

    def connect(self) -> None:
        """Open the WebSocket connection, which is used until the node is killed."""
        self._client = self.node.ws()
        self._authorise()

    def write(self, texts: list[str]) -> None:
        """Send each command in its own frame."""
        self._client.socket.sendall(b"".join(frame(text.encode()) for text in texts))


class RequestWriter(Writer):
    """A writer that sends each batch as one HTTP request, whose response acknowledges all of it."""

    batch = 10

    def connect(self) -> None:
        """Prepare for the first request. Each request opens its own connection."""
        self._parts: list[str] = []

    def write(self, texts: list[str]) -> None:
        """POST the commands, and split the response into one part per command."""
        before = [f"auth {USER} {PASSWORD}"] if self.author.is_admin else []
        # Each request is a new session, so select the previous database again if it still exists.
        last = self._selected
        if last and not texts[0].startswith("use-db"):
            before.append(f"use-db {last}")
        self._parts = self.node.post("; ".join([*before, *texts])).split(";")[len(before) :]
        for text in texts:
            word, _, rest = text.partition(" ")
            if word == "use-db":
                self._selected = rest
            elif word == "drop-db" and self._selected.split(" ")[0] == rest:
                self._selected = ""

    _selected = ""

    def response(self) -> list[bytes]:
        """Return the next part of the response, in the format of the other transports."""
        part = self._parts.pop(0).encode()
        return [OK] if part == b"empty" else [part, OK]
