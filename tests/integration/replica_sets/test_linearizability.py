"""The history of a real replica set is linearizable, whatever happens to its nodes and network.

The write concern is ``majority``, and reads are linearizable. ``NUNTWIST_HISTORY_SEED`` repeats the
random choices of a run (see CONTRIBUTING.md).
"""

import os
import random
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from tests.simulation.linearizability.history import GET, GET_SAFE, Fate, History, merge
from tests.simulation.linearizability.search import Verdict, check
from tests.support.cases import CAMPAIGN
from tests.support.processes.harness import LIMIT, Lines, no_trace_of_trouble, wait_until
from tests.support.processes.replica_set import Nodes
from tests.support.processes.set_clients import KINDS, TOKEN, Historian

SECONDS = 600.0 if CAMPAIGN else 8.0
SEED = int(os.environ.get("NUNTWIST_HISTORY_SEED", "0")) or random.SystemRandom().randrange(
    1, 1 << 31
)
CLIENTS = 9
"""The number of clients, which are spread evenly over the nodes. The last three only read."""
KEYS = 3
ENOUGH = 20 * SECONDS
"""The minimum number of responses for a run to be meaningful."""
USED = 4.0
"""The seconds after which the clients move on to new keys, because the linearizability checker can
handle only a few hundred operations per key."""


class Faults:
    """Injects faults into a replica set, one at a time.

    :ivar made: how often each kind of fault was injected.
    """

    def __init__(self, nodes: Nodes, rng: random.Random) -> None:
        self._nodes = nodes
        self._rng = rng
        self.made = Counter[str]()
        self._kinds: dict[str, Callable[[int], None]] = {
            "kill": self._kill,
            "isolate": self._isolate,
            "pause": self._pause,
            "stop": self._stop,
            "deaf": self._deaf,
            "mute": self._mute,
            "bridge": self._bridge,
        }
        self._left: list[str] = []

    def one(self) -> None:
        """Inject one fault, usually at the primary, and wait until the replica set has
        recovered."""
        if not self._left:
            self._left = list(self._kinds)
            self._rng.shuffle(self._left)
        kind = self._left.pop()
        place = self._nodes.primary()
        if self._rng.random() < 0.2:
            place = self._another(place)
        self._kinds[kind](place)
        self._nodes.switch.heal()
        self.made[kind] += 1
        self._nodes.wait_until_formed()

    def _another(self, place: int) -> int:
        return self._rng.choice([other for other in range(3) if other != place])

    def _wait(self) -> None:
        time.sleep(self._rng.uniform(0.7, 2.0))

    def _kill(self, place: int) -> None:
        self._nodes.kill(place)
        self._wait()
        self._nodes.start(place)

    def _stop(self, place: int) -> None:
        assert self._nodes.processes[place].stop() == 0
        self._nodes.start(place)

    def _pause(self, place: int) -> None:
        self._nodes.pause(place)
        self._wait()
        self._nodes.go_on(place)

    def _isolate(self, place: int) -> None:
        self._nodes.switch.isolate(place)
        self._wait()

    def _deaf(self, place: int) -> None:
        self._nodes.switch.cut |= {(other, place) for other in range(3)}
        self._wait()

    def _mute(self, place: int) -> None:
        self._nodes.switch.cut |= {(place, other) for other in range(3)}
        self._wait()

    def _bridge(self, place: int) -> None:
        other = self._another(place)
        self._nodes.switch.cut |= {(place, other), (other, place)}
        self._wait()


def record(nodes: Nodes, rng: random.Random) -> tuple[list[Historian], Counter[str]]:
    """Run clients on all nodes while faults are injected.

    :return: the stopped clients, and how often each kind of fault was injected.
    """
    began = time.monotonic()

    def keys() -> list[str]:
        group = int((time.monotonic() - began) / USED)
        return [f"{group}.{number}" for number in range(KEYS)]

    clients = [
        Historian(nodes, number % 3, "d", number, random.Random(rng.random()), keys, kinds)
        for number, kinds in enumerate([KINDS] * (CLIENTS - 3) + [(GET,)] * 3)
    ]
    for client in clients:
        client.start()
    faults = Faults(nodes, rng)
    try:
        while time.monotonic() < began + SECONDS or answered(clients) < ENOUGH:
            assert time.monotonic() < began + SECONDS + LIMIT, "too few are answered"
            time.sleep(rng.uniform(0.2, 0.8))
            faults.one()
    finally:
        for client in clients:
            client.stop()
    return clients, faults.made


def answered(clients: list[Historian]) -> int:
    """Count the operations that have received a response."""
    histories = [tuple(client.history.operations) for client in clients]
    return sum(one.fate is Fate.ANSWERED for history in histories for one in history)


def last_reads(nodes: Nodes, keys: set[bytes]) -> History:
    """Read every key once more, taking the nodes in turn."""
    history = History(order=time.monotonic)
    readers = [nodes.processes[place].select("d") for place in range(3)]
    for reader in readers:
        reader.ask("read-concern linearizable")
    for number, key in enumerate(sorted(keys)):
        reader = readers[number % 3]
        # A busy machine may cause one more election, during which reads are refused.
        wait_until(lambda: _is_answered(history, key, reader), "a read of every key")  # noqa: B023
    return history


def _is_answered(history: History, key: bytes, reader: Lines) -> bool:
    operation = history.call(CLIENTS, GET_SAFE, key)
    lines = reader.ask(operation.command())
    history.close(operation, b"".join(lines).decode())
    return operation.fate is Fate.ANSWERED


def test_what_clients_see_while_nodes_and_links_fail_is_linearizable(tmp_path: Path) -> None:
    print(f"\nNUNTWIST_HISTORY_SEED={SEED}; history and data directories: {tmp_path}")
    with Nodes(tmp_path, NUN_WRITE_CONCERN="majority") as nodes:
        nodes.start_at_once()
        nodes.wait_until_formed()
        nodes.admin(nodes.primary(), f"create-db d {TOKEN}")
        nodes.wait_until_equal()
        clients, created = record(nodes, random.Random(SEED))
        seen = merge(client.history for client in clients)
        (tmp_path / "history.jsonl").write_text(seen.to_lines())
        end = last_reads(nodes, set(seen.by_key()))
        nodes.wait_until_equal()
        whole = merge([seen, end])
        (tmp_path / "history.jsonl").write_text(whole.to_lines())
        fates = Counter(operation.fate.value for operation in whole.operations)
        print(f"{dict(created)}; {dict(fates)}")
        report = check(whole)
        description = f"NUNTWIST_HISTORY_SEED={SEED}, {tmp_path}/history.jsonl: {report}"
        assert report.verdict is Verdict.LINEARIZABLE, description
        for process in nodes.processes:
            no_trace_of_trouble(process.log, allowed=["cannot be reached"])
