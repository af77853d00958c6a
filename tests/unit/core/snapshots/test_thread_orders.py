"""Snapshots on disk, with threads that finish in any order and kills at any time."""

from collections.abc import Callable
from functools import partial
from typing import Any

from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import Deferred

from nuntwist.base.limits import Limits
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.faulty import ShortOplog
from tests.support.memory_nodes.simulated_files import SimulatedFiles

State = dict[bytes, dict[bytes, tuple[bytes | None, int]]]
LIMITS = Limits(partitions=3, one_partition=8, deltas=2.0, delta_file=0)


class Threads:
    """A fake thread pool whose calls the test runs one by one, in any order."""

    def __init__(self) -> None:
        self.waiting: list[tuple[Callable[[], object], Deferred[Any]]] = []

    def __call__(self, function: Callable[..., object], *arguments: object) -> Deferred[Any]:
        done: Deferred[Any] = Deferred()
        self.waiting.append((partial(function, *arguments), done))
        return done

    def run(self, number: int) -> None:
        """Run one waiting call, and deliver its result immediately."""
        function, done = self.waiting.pop(number % len(self.waiting))
        try:
            result = function()
        except OSError:
            done.errback()
        else:
            done.callback(result)


class World:
    """A node that can be killed and restarted on the files that it leaves."""

    def __init__(self) -> None:
        self.files, self.oplog = SimulatedFiles(), ShortOplog()
        self.start()

    def start(self) -> None:
        self.threads = Threads()
        self.storage = DiskStorage(self.files, self.threads)
        self.node = MemoryNode(self.oplog, self.storage, LIMITS)

    def do(self, step: str | int) -> None:
        if step == "kill":
            before = self.state()
            self.files.restart()
            self.start()
            assert self.state() == before
        elif isinstance(step, str):
            # Each command uses a new client, so that it does not wait for an earlier response.
            self.node.admin().send(step)
        elif self.threads.waiting:
            self.threads.run(step)
            self.node.settle()

    def end(self) -> None:
        """Finish all work, and check that a last snapshot is complete and leaves no stray file."""
        while self.threads.waiting:
            self.do(0)
        admin = self.node.admin()
        admin.send("snapshot false $admin")
        while self.threads.waiting:
            self.do(0)
        assert admin.received() == "ok \n"
        assert self.node.core.snapshots.trimmable_index() == self.oplog.last.index
        self.do("kill")
        while self.threads.waiting:
            self.do(0)
        named = [
            name for snapshot in self.storage.snapshots.values() for name in snapshot.files[1:]
        ]
        parts = [name for name in self.files.names() if name.endswith(".part")]
        assert sorted(parts) == sorted(named)

    def state(self) -> State:
        found: State = {}
        for name, database in self.node.core.catalogue.by_name.items():
            ops = (op for shard in range(64) for op in database.entries(shard))
            found[name] = {op.key: (op.value, op.version) for op in ops}
        del found[b"$admin"]
        return found


KEYS = st.integers(0, 11)
NAMES = st.sampled_from("aaab")
THREADS = st.integers(0, 3)
SNAPSHOTS = [f"snapshot {whole} {names}" for whole in ("false", "true") for names in ("a", "a|a")]
STEPS = st.lists(
    st.one_of(
        *[st.builds("use-db {} t\nset k{} {}".format, NAMES, KEYS, KEYS)] * 2,
        *[st.builds("use-db {} t\nremove k{}".format, NAMES, KEYS)] * 2,
        *[st.sampled_from([*SNAPSHOTS, "snapshot false $admin"])] * 3,
        *[THREADS] * 5,
        *[st.just("kill")] * 2,
        st.builds("create-db {} t".format, NAMES),
        st.builds("drop-db {}".format, NAMES),
    ),
    min_size=20,
    max_size=60,
)


@given(STEPS)
def test_no_order_of_threads_and_kills_loses_an_acknowledged_write(steps: list[Any]) -> None:
    world = World()
    for step in ("create-db a t", "use-db a t\n" + "\n".join(f"set k{n} 0" for n in range(12))):
        world.do(step)
    for step in steps:
        world.do(step)
    world.end()
