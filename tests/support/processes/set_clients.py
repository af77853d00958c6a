"""Client threads that write to the nodes of a real replica set, and record the responses.

All times come from ``time.monotonic``, so the records of different threads can be ordered.
"""

import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import ClassVar, NamedTuple

from tests.simulation.linearizability.history import (
    GET,
    INCREMENT,
    READS,
    REMOVE,
    SET,
    SET_SAFE,
    Fate,
    History,
    Operation,
)
from tests.support.processes.harness import LIMIT, OK, Lines
from tests.support.processes.replica_set import NodeSet

TOKEN = "tok"
PATIENCE = 5.0
"""How many seconds a client waits for a response before it reconnects. Without this timeout, the
client would hang on a paused node."""
AT_ONCE = 5
"""The number of writes that are pipelined before their responses are read."""
BREATH = 0.04
"""The pause between two batches of writes, in seconds. It leaves CPU time for the nodes."""
KINDS = (SET, SET, SET_SAFE, GET, GET, GET, INCREMENT, REMOVE)
"""The default mix of operations. Each element is chosen with the same probability."""
ASKED_AT_ONCE = 500
"""The number of reads that are pipelined before their responses are read."""


class Client:
    """The base class for a thread that uses one node, and reconnects whenever it is disconnected.

    :param database: the database to select.
    :param first: commands to run at the start of every connection.
    """

    patience: ClassVar[float] = PATIENCE

    def __init__(self, nodes: NodeSet, place: int, database: str, *first: str) -> None:
        self.place = place
        self.database = database
        self._first = (f"use-db {database} {TOKEN}", *first)
        self._process = nodes.processes[place]
        self._stopped = threading.Event()
        self.failed: Exception | None = None
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def stop(self) -> None:
        """Stop the thread after its pending requests, and raise any error that it has hit."""
        self._stopped.set()
        self._thread.join(2 * self.patience)
        assert not self._thread.is_alive()
        if self.failed is not None:
            raise self.failed

    def _run(self) -> None:
        while not self._stopped.is_set():
            client = self._connect()
            if client is None:
                self._stopped.wait(0.05)
                continue
            try:
                while not self._stopped.is_set():
                    self.turn(client)
            except OSError, AssertionError:
                self.lost()
            except Exception as error:  # for example, an unexpected response
                self.failed = error
                return
            finally:
                client.close()

    def _connect(self) -> Lines | None:
        with suppress(OSError, AssertionError):
            client = self._process.tcp()
            client.socket.settimeout(self.patience)
            if all(client.ask(command)[-1] == OK for command in self._first):
                return client
            client.close()
        return None

    def turn(self, client: Lines) -> None:
        """Send the next requests and record their responses."""
        raise NotImplementedError

    def lost(self) -> None:
        """Handle a lost connection, whose pending requests will never get a response."""


class Write(NamedTuple):
    """An acknowledged write. ``text`` is both its unique key and its value."""

    text: bytes
    sent: float
    answered: float


class Writer(Client):
    """A client that continuously writes small batches of new keys.

    :param start: the number after which the numbering of the keys begins.
    :ivar done: the acknowledged writes.
    :ivar others: counts the other writes by their error response, or as ``lost``.
    :ivar longest: the longest wait for a response, in seconds.
    """

    # The default timeout is short in order to detect paused nodes. Tests with these writers never
    # pause a node, so they can use the long timeout.
    patience = LIMIT

    def __init__(
        self, nodes: NodeSet, place: int, database: str, *first: str, start: int = 0
    ) -> None:
        super().__init__(nodes, place, database, *first)
        self.done: list[Write] = []
        self.others = Counter[str]()
        self.longest = 0.0
        self._number = start
        self._pending: list[bytes] = []

    def turn(self, client: Lines) -> None:
        """Write one batch of keys."""
        self._pending = [self._next() for _ in range(AT_ONCE)]
        sent = time.monotonic()
        client.send(b"".join(b"set %b %b\n" % (text, text) for text in self._pending))
        while self._pending:
            response = client.response()[-1]
            now = time.monotonic()
            text = self._pending.pop(0)
            if response == OK:
                self.done.append(Write(text, sent, now))
            else:
                self.others[response.decode().strip()] += 1
            self.longest = max(self.longest, now - sent)
        self._stopped.wait(BREATH)

    def _next(self) -> bytes:
        self._number += 1
        return f"{self.database}.{self.place}.{self._number}".encode()

    def lost(self) -> None:
        """Count the pending writes as lost, because their outcome is unknown."""
        self.others["lost"] += len(self._pending)
        self._pending = []


def missing(client: Lines, texts: Collection[bytes]) -> set[bytes]:
    """Return the written keys that a node lacks. ``client`` must have selected their database."""
    asked = list(texts)
    found = set[bytes]()
    for at in range(0, len(asked), ASKED_AT_ONCE):
        some = asked[at : at + ASKED_AT_ONCE]
        client.send(b"".join(b"get %b\n" % text for text in some))
        for text in some:
            response = client.response()
            assert response[-1] == OK, response
            if response[0] != b"value %b\n" % text:
                assert response[0] == b"value <Empty>\n", response
                found.add(text)
    return found


def first_done(writers: Iterable[Writer], since: float) -> float | None:
    """Return when the first write sent after ``since`` was acknowledged, or None if none was."""
    times = [one.answered for w in writers for one in tuple(w.done)[-400:] if one.sent > since]
    return min(times, default=None)


class Historian(Client):
    """A client that runs random operations on a few keys, for the linearizability checker.

    :param number: the client's id in the history.
    :param kinds: the operations to choose from. Writes block on a node without a majority, so only
        a read-only client keeps probing such a node for stale reads.
    :param keys: returns the base names of the keys in use. The client adds the prefix ``n`` for a
        counter, or ``k`` for any other key.
    """

    def __init__(
        self,
        nodes: NodeSet,
        place: int,
        database: str,
        number: int,
        rng: random.Random,
        keys: Callable[[], list[str]],
        kinds: Sequence[str] = KINDS,
    ) -> None:
        super().__init__(nodes, place, database, "read-concern linearizable")
        self.history = History(order=time.monotonic)
        self._number = number
        self._rng = rng
        self._keys = keys
        self._kinds = kinds
        self._asked: Operation | None = None

    def turn(self, client: Lines) -> None:
        """Run one random operation and record its result."""
        self._asked = self._choose()
        lines = client.ask(self._asked.command())
        operation, self._asked = self._asked, None
        self.history.close(operation, b"".join(lines).decode())
        self._stopped.wait(self._rng.expovariate(1 / 0.02))

    def _choose(self) -> Operation:
        rng = self._rng
        kind = rng.choice(self._kinds)
        letter = {INCREMENT: "n", SET: "k", SET_SAFE: "k"}.get(kind, rng.choice("kn"))
        value = f"{self._number}.{len(self.history.operations)}".encode()
        amount = rng.randrange(1, 9) if kind == INCREMENT else rng.randrange(30)
        key = letter + rng.choice(self._keys())
        return self.history.call(self._number, kind, key.encode(), value, amount)

    def lost(self) -> None:
        """Record a pending write's outcome as unknown, and a pending read as having no effect."""
        operation, self._asked = self._asked, None
        if operation is not None:
            fate = Fate.REFUSED if operation.kind in READS else Fate.UNKNOWN
            self.history.close_without(operation, fate)
