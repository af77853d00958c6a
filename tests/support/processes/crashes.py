"""Crash tests: kill a node repeatedly under write load, and check that it loses nothing.

A :class:`Campaign` runs a node in its own directory through the rounds of a seeded
:func:`schedule`. In each round, writers use all transports (see
:mod:`tests.support.processes.writers`) until the node gets ``SIGKILL``. The node may be killed
again while it starts. Then it is restarted and all its data is checked. The kill is triggered by a
timer, by a change of the log's segment files, or by a snapshot.

After a failure the directory is preserved. It contains the node's output, a copy of the data as the
kill left it (``left``), and ``history.json`` with each writer's commands and acknowledgements.
"""

import json
import random
import shutil
import socket
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path

from tests.support.processes.harness import (
    LIMIT,
    OK,
    PASSWORD,
    USER,
    Lines,
    Process,
    log_bytes,
    no_trace_of_trouble,
)
from tests.support.processes.writers import (
    SHARED,
    SHARED_IN,
    Author,
    Churner,
    FrameWriter,
    LineWriter,
    RequestWriter,
    State,
    Writer,
    check,
)

STATIC = {"red": "none", "green": "newer", "blue": "arbiter"}
"""The databases that are never dropped, with their conflict strategies."""
FILL = 1_000
"""The number of preloaded keys, which is enough to split a snapshot into partitions."""
LONG_LOG = 5 << 18
"""If the log is larger than this before a round, the test takes a snapshot to shrink it. A log that
reaches twice its size limit would block writes."""
LONGEST = 0.9
"""The maximum random delay before a kill, in seconds."""
DURABILITIES = ("os", "interval", "disk")
KINDS = ("time", "taken", "segment", "snapshot", "snapshot", "start")


@dataclass(frozen=True)
class Plan:
    """The plan for one round, in which clients write until the node is killed.

    :ivar kind: what triggers the kill. ``time``: only the delay. ``taken``: a snapshot is
        acknowledged. ``segment``: a log segment is created or removed. ``snapshot``: another file
        is created or removed. ``start``: like ``time``, followed by kills during startup.
    :ivar delay: the seconds between the trigger and the kill.
    :ivar snapshots: whether a client requests snapshots continuously.
    :ivar starts: when to kill each startup, as fractions of the normal startup time.
    """

    kind: str
    delay: float
    snapshots: bool
    durability: str
    starts: tuple[float, ...]


def schedule(seed: int) -> Iterator[Plan]:
    """Generate an endless sequence of rounds from a seed."""
    rng = random.Random(f"schedule {seed}")
    kinds: list[str] = []
    number = 0
    while True:
        if not kinds:
            kinds = rng.sample(KINDS, len(KINDS))
        kind = kinds.pop()
        starts = []
        if kind == "start":
            # These are fractions of the startup time. Half of the kills come from 0.6 to 1.1, when
            # recovery runs, and the others during Python's own startup.
            starts = [rng.choice((1.1, 0.5)) - rng.random() * 0.5 for _ in range(3)]
        yield Plan(
            kind,
            rng.random() * (0.01 if kind in ("segment", "snapshot") else LONGEST),
            kind in ("taken", "snapshot") or rng.random() < 0.3,
            DURABILITIES[number % len(DURABILITIES)],
            tuple(starts),
        )
        number += 1


# -- the node and its clients ----------------------------------------------------------------------


class Watcher(threading.Thread):
    """Watches the shared counter. Any value that a watcher has seen must survive a kill.

    :ivar seen: the highest value received.
    """

    def __init__(self, node: Process) -> None:
        super().__init__(daemon=True)
        self.node = node
        self.seen = 0

    def run(self) -> None:
        """Watch until the connection closes."""
        try:
            with self.node.select(SHARED_IN) as client:
                client.send(f"watch {SHARED}\n".encode())
                while line := client.line():
                    if line.startswith(f"changed {SHARED} ".encode()) and line.endswith(b"\n"):
                        self.seen = int(line.split()[-1])
        except OSError, AssertionError:
            return


class SnapshotTaker(threading.Thread):
    """Requests snapshots continuously.

    :ivar taken: the number of acknowledged snapshots.
    """

    def __init__(self, node: Process, rng: random.Random) -> None:
        super().__init__(daemon=True)
        self.node = node
        self.taken = 0
        self._texts = [
            f"snapshot {rng.choice(('true', 'false'))} {rng.choice(('$admin', *STATIC))}"
            for _ in range(1_000)
        ]

    def run(self) -> None:
        """Request snapshots until the connection closes."""
        try:
            with self.node.tcp() as admin:
                admin.ask(f"auth {USER} {PASSWORD}")
                for text in self._texts:
                    if admin.ask(text) == [OK]:
                        self.taken += 1
        except OSError, AssertionError:
            return


def contents(client: Lines, name: str, tokens: list[str]) -> tuple[str, State]:
    """Read a database's non-system keys, using the first of ``tokens`` that is accepted.

    :return: the accepted token, and the keys with their values and versions.
    """
    for token in tokens:
        if client.ask(f"use-db {name} {token}") == [OK]:
            break
    else:
        raise AssertionError(f"no token of {name} is right: not one of {tokens}")
    (listed, _) = client.ask("keys")
    names = [key for key in listed.decode().strip("\n").removeprefix("keys ").split(",") if key]
    names = [key for key in names if key[0] != "$"]
    client.send("".join(f"get-safe {key}\n" for key in names).encode())
    state: State = {}
    for key in names:
        value, closing = client.response()
        assert closing == OK
        _, version, text = value.decode().removesuffix("\n").split(" ", 2)
        state[name, key] = text, int(version)
    return token, state


# -- the campaign ----------------------------------------------------------------------------------


@dataclass
class Summary:
    """The statistics of one crash test run, for its final report."""

    kills: Counter[str] = field(default_factory=Counter)
    acknowledged: int = 0
    dropped: int = 0
    snapshots: int = 0
    segments: set[str] = field(default_factory=set)


class Campaign:
    """A context manager that repeatedly kills one node under write load and checks its data. It
    preserves the node's directory after a failure.

    :param seed: determines the schedule and the writers' commands.
    :param root: the source tree that the node runs, if it is not this one.
    """

    def __init__(self, seed: int, root: str = "") -> None:
        self.seed = seed
        self.directory = Path(tempfile.mkdtemp(prefix=f"nuntwist-crash-{seed}-"))
        variables = {"NUN_MAX_OP_LOG_SIZE": "1MiB", **({"PYTHONPATH": root} if root else {})}
        self.node = Process(self.directory / "node", variables=variables)
        self.summary = Summary()
        self.plans: list[Plan] = []
        self.authors: list[tuple[Author, type[Writer]]] = [
            (Author("tcp", seed, ["red"]), LineWriter),
            (Author("both", seed, ["red", "green"]), LineWriter),
            (Author("ws", seed, ["green", "blue"]), FrameWriter),
            (Author("http", seed, ["red", "blue"]), RequestWriter),
            (Churner("churn", seed, ["churn-0", "churn-1", "churn-2"]), LineWriter),
            (Churner("post", seed, ["post-0", "post-1"]), RequestWriter),
        ]
        self.static: State = {(name, ""): (f"tok {how}", 0) for name, how in STATIC.items()}
        self.shared = 0
        self._start_seconds = 0.5

    def __enter__(self) -> Campaign:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self.node.child is not None:
            self.node.kill()
        if kind is None:
            shutil.rmtree(self.directory)

    def run(self, kills: int, seconds: float = 0.0) -> Summary:
        """Run rounds until there have been ``kills`` kills and ``seconds`` have passed.

        :raise AssertionError: if data was lost or the node logged an error.
        """
        until = time.monotonic() + seconds
        rounds = schedule(self.seed)
        self.begin()
        while self.summary.kills.total() < kills or time.monotonic() < until:
            self.round(next(rounds))
        self.judged(self.end)
        return self.summary

    def judged(self, what: Callable[[], None]) -> None:
        """Call ``what``. If it fails, save the writers' commands in ``history.json``, and add the
        steps to reproduce the failure to the error."""
        try:
            what()
        except (AssertionError, OSError) as error:
            history = {
                "seed": self.seed,
                "plans": [asdict(plan) for plan in self.plans],
                "records": [
                    {
                        **asdict(author.record),
                        "known": [[*key, *entry] for key, entry in author.record.known.items()],
                    }
                    for author, _ in self.authors
                ],
            }
            (self.directory / "history.json").write_text(json.dumps(history, indent=1))
            raise AssertionError(
                f"{error}\nIn round {len(self.plans)}: {self.plans[-1:]}."
                f"\nNUNTWIST_CRASH_SEED={self.seed} repeats the schedule; the data, as the kill had"
                f" left them and as they are now, the logs and the history are in {self.directory}"
            ) from error

    # -- rounds ------------------------------------------------------------------------------

    def begin(self) -> None:
        """Start the node, and create the permanent databases and preloaded keys."""
        self.node.start()
        for name, how in STATIC.items():
            assert "success" in self.node.admin(f"create-db {name} tok {how}")
        fill = {f"fill-{number}": f"{number:04}" * 8 for number in range(FILL)}
        body = "; ".join(f"set {key} {value}" for key, value in fill.items())
        assert set(self.node.post(f"use-db red tok; {body}").split(";")) == {"empty"}
        self.static |= {("red", key): (value, 0) for key, value in fill.items()}

    def round(self, plan: Plan) -> None:
        """Run one round: write, kill the node, restart it, and check its data."""
        self.plans.append(plan)
        self.judged(lambda: self._round(plan))

    def _round(self, plan: Plan) -> None:
        node = self.node
        writers = [writer(author, node) for author, writer in self.authors]
        watcher = Watcher(node)
        rng = random.Random(f"{self.seed} snapshots {len(self.plans)}")
        taker = SnapshotTaker(node, rng)
        threads = [*writers, watcher, *([taker] if plan.snapshots else [])]
        for thread in threads:
            thread.start()
        self._kill(self._wait_for(plan, taker, writers))
        for thread in threads:
            thread.join(LIMIT)
            assert not thread.is_alive(), thread
        self.summary.snapshots += taker.taken
        left = self.directory / "left"
        shutil.rmtree(left, ignore_errors=True)
        shutil.copytree(node.data, left)
        for part in plan.starts:
            node.launch()
            time.sleep(max(0.0, part) * self._start_seconds)
            self._kill("start-up" if "is ready" not in node.log else "just ready")
        node.variables["NUN_DURABILITY"] = plan.durability
        self.start_and_check(watcher.seen)

    def _wait_for(self, plan: Plan, taker: SnapshotTaker, writers: list[Writer]) -> str:
        """Wait for the event that triggers this round's kill, and then for the planned delay.

        Return the kind of the trigger, or ``time`` if the event did not occur before a timeout.
        """
        kind = plan.kind

        def look_on() -> None:
            # Pause the writers while the log is large, until snapshots shrink it. At twice its size
            # limit, the log would block writes.
            full = log_bytes(self.node.data) > 3 << 19
            for writer in writers:
                writer.resting = full
            time.sleep(0.001)

        if kind == "taken":
            # Wait for a snapshot even on a slow machine, because some kills must follow an
            # acknowledged snapshot.
            until = time.monotonic() + LIMIT
            while not taker.taken:
                assert time.monotonic() < until, "no snapshot was answered"
                look_on()
        if kind in ("segment", "snapshot"):
            before = self._files(kind == "segment")
            until = time.monotonic() + LIMIT / 2
            while self._files(kind == "segment") == before:
                if time.monotonic() > until:
                    kind = "time"
                    break
                look_on()
        until = time.monotonic() + plan.delay
        while time.monotonic() < until:
            look_on()
        return kind

    def _files(self, segments: bool) -> set[str]:
        """Return the names of the log segments or, if ``segments`` is false, of the other files."""
        names = {one.name for one in self.node.data.iterdir()}
        found = {name for name in names if (name.endswith(".seg")) == segments}
        if segments:
            self.summary.segments |= found
        return found

    def _kill(self, kind: str) -> None:
        self.node.kill()
        no_trace_of_trouble(self.node.log)
        self.summary.kills[kind] += 1

    def start_and_check(self, seen: int = 0) -> None:
        """Start the node, and check that it has every write that was acknowledged or sent to a
        watcher.

        :param seen: the highest value of the shared counter that the watcher received.
        """
        began = time.monotonic()
        self.node.start()
        self._start_seconds = time.monotonic() - began
        self.check(seen)
        if log_bytes(self.node.data) > LONG_LOG:
            response = self.node.admin("snapshot false $admin")
            assert response == "valid auth\n;empty", response

    # -- checks --------------------------------------------------------------------------------

    def check(self, seen: int = 0) -> None:
        """Check the node's data against the commands that the writers sent. That data then becomes
        the initial state of the next round."""
        found = self.found()
        counter = found.pop((SHARED_IN, SHARED), ("0", -1))
        fewest = maximum = self.shared
        for author, _ in self.authors:
            own = {key: found.pop(key) for key in list(found) if author.owns(key)}
            record = author.record
            low, high = check(record, own)
            counted = [step.text == f"increment {SHARED}" for step in record.sent]
            fewest, maximum = fewest + sum(counted[:low]), maximum + sum(counted[:high])
            dropped = [step.text.startswith("drop-db ") for step in record.sent[:low]]
            self.summary.acknowledged += record.acknowledged
            self.summary.dropped += sum(dropped)
            author.begin(own)
        assert found == self.static, _difference(self.static, found)
        self.shared = int(counter[0])
        assert max(fewest, seen) <= self.shared <= maximum, (fewest, seen, self.shared, maximum)
        assert counter[1] == self.shared - 1, counter

    def found(self) -> State:
        """Read all databases and keys from the node."""
        state: State = {}
        churners = [author for author, _ in self.authors if author.is_admin]
        with Lines(socket.create_connection(self.node.address("TCP"), LIMIT)) as client:
            client.ask(f"auth {USER} {PASSWORD}")
            (_, *rows, _) = client.ask("debug list-dbs")
            for row in rows:
                name, _, strategy = row.decode().strip().partition(" : ")
                if name == "$admin":
                    continue
                owners = [author for author in churners if author.owns((name, ""))]
                tokens = owners[0].tokens(name) if owners else ["tok"]
                token, keys = contents(client, name, tokens)
                state[name, ""] = f"{token} {strategy}", 0
                state |= keys
        return state

    def end(self) -> None:
        """Stop the node gracefully, and check that it has the same data after a restart."""
        before = self.found()
        assert self.node.stop() == 0
        self.node.start()
        found = self.found()
        assert found == before, _difference(before, found)


def _difference(wanted: State, found: State) -> str:
    differ = [key for key in {**wanted, **found} if wanted.get(key) != found.get(key)]
    return "; ".join(
        f"{database}/{key or '(itself)'}: {wanted.get((database, key))} was wanted,"
        f" {found.get((database, key))} was found"
        for database, key in differ[:5]
    )
