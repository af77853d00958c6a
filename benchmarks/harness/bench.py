"""The settings of a benchmark run, and the code that starts servers and measures them
alternately."""

import contextlib
import copy
import itertools
import math
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path

from benchmarks.harness.etcd import EtcdServer
from benchmarks.harness.figures import Side
from benchmarks.harness.load import Engine
from benchmarks.harness.servers import Node, Process, RedisServer
from tests.support.processes.launcher import own_cores, pin

type Player = tuple[Process, Callable[[], float]]
"""A server, and a function that takes one measurement of that server and returns the result."""


@dataclass(frozen=True)
class Settings:
    """The durations and sizes of the benchmarks.

    :ivar rounds: how many times each server is measured, in benchmarks that compare servers.
    :ivar runs: how many times each benchmark starts new servers, or None for its own default. The
        rounds are divided among the runs.
    :ivar seconds: the duration of one measurement. That of a throughput takes half as long.
    :ivar connections: the number of connections in the throughput benchmarks.
    :ivar depths: the numbers of pipelined commands in a batch.
    :ivar watchers: the numbers of watchers in the fan-out benchmark.
    :ivar deliveries: the approximate number of events delivered in one fan-out measurement.
    :ivar idle: the number of idle connections.
    :ivar hostile: the number of hostile connections.
    :ivar streams: the number of event streams that are reset together.
    :ivar pages: the number of simulated browsers in ``crowd``, ``audience`` and ``signed-in``.
    :ivar workers: the number of processes of the node in the group ``audience``.
    :ivar tls: whether the browsers of ``crowd`` connect with TLS.
    :ivar keys: the number of keys in a large database; a multiple of 100,000.

    The fields from ``rate`` on belong to the group ``signed-in``; ``--help`` describes them.
    """

    rounds: int = 15
    runs: int | None = None
    seconds: float = 1.0
    connections: int = 50
    depths: tuple[int, ...] = (1, 16, 100)
    web_depths: tuple[int, ...] = (1, 16)
    watchers: tuple[int, ...] = (100, 1000, 5000)
    deliveries: int = 100_000
    idle: int = 5000
    keys: int = 1_000_000
    hostile: int = 10_000
    streams: int = 12_000
    pages: int = 15_000
    workers: int = 2
    tls: bool = False
    rate: int = 100
    per_address: int = 1
    lifetime: int = 300
    duration: int = 480
    outage: int = 0
    max_connections: int | None = None
    proxy: bool = False

    def facts(self) -> dict[str, object]:
        """Return the settings for the JSON file."""
        return asdict(self)


QUICK = Settings(
    rounds=2,
    runs=1,
    seconds=0.5,
    watchers=(100, 1000),
    deliveries=20_000,
    idle=1000,
    keys=200_000,
    hostile=2000,
    streams=2000,
    pages=400,
    duration=10,
)
"""The settings of ``--quick``, which gives rough results in a short time."""


@dataclass(frozen=True)
class Sample:
    """The result of one measurement, with the CPU utilization of the server and load generator."""

    figure: float
    cpu: float
    generator: float


class Bench:
    """One run of the suite, which creates the servers and measures them alternately.

    :param directory: the directory for the data of the servers.
    :param tree: the source tree of the node.
    :param cores: the servers' core and the load generator's, or None on a machine with one core.
    :param with_redis: whether Redis is measured too.
    :param say: is called with each progress message.
    """

    def __init__(
        self,
        directory: Path,
        tree: Path,
        engine: Engine,
        settings: Settings,
        cores: tuple[int, int] | None,
        with_redis: bool,
        say: Callable[[str], None],
    ) -> None:
        self.engine = engine
        self.settings = settings
        self.with_redis = with_redis
        self.say = say
        self._directory = directory
        self.tree = tree
        self._cores = cores
        self._core = cores[0] if cores else None
        self._directory_numbers = itertools.count(1)

    def for_one_of(self, runs: int) -> Bench:
        """Return a copy for one of several runs, with its share of the rounds."""
        share = copy.copy(self)
        share.settings = replace(self.settings, rounds=math.ceil(self.settings.rounds / runs))
        return share

    def for_tree(self, tree: Path) -> Bench:
        """Return a copy that measures the node of a source tree alone, without Redis."""
        other = copy.copy(self)
        other.tree = tree
        other.with_redis = False
        return other

    @contextlib.contextmanager
    def node(
        self,
        tree: Path | None = None,
        name: str = "nuntwist",
        variables: Mapping[str, str] | None = None,
    ) -> Iterator[Node]:
        """Start a fresh node, and remove it at the end of the block."""
        created = Node(self.fresh_directory(), self._core, tree or self.tree, name, variables)
        with self.running(created) as node:
            yield node

    @contextlib.contextmanager
    def redis(self, flush: str = "always") -> Iterator[RedisServer | None]:
        """Start a fresh Redis, and remove it at the end of the block. Yield None without Redis."""
        if not self.with_redis:
            yield None
            return
        with self.running(RedisServer(self.fresh_directory(), self._core, flush)) as redis:
            yield redis

    def etcd(self) -> AbstractContextManager[EtcdServer]:
        """Start a fresh etcd, and remove it at the end of the block."""
        return self.running(EtcdServer(self.fresh_directory(), self._core))

    def baseline(self, earlier: Path | None) -> AbstractContextManager[Node | RedisServer | None]:
        """Start the node of an earlier revision if its source tree is given, and else Redis."""
        return self.node(earlier) if earlier else self.redis()

    @contextlib.contextmanager
    def made_node(
        self,
        variables: Mapping[str, str] | None = None,
        pinned: bool = True,
        tree: Path | None = None,
    ) -> Iterator[Node]:
        """Create a node without starting it, and remove it at the end of the block.

        :param pinned: whether the node is pinned to the servers' core.
        :param tree: the source tree of another revision to run; None for the current one.
        """
        node = Node(self.fresh_directory(), self._core, tree or self.tree, "nuntwist", variables)
        if not pinned and self._cores is not None:
            node.cores = set(self._cores)
        with contextlib.ExitStack() as end:
            end.callback(node.remove)
            yield node

    @contextlib.contextmanager
    def made_redis(self, primary: RedisServer | None) -> Iterator[RedisServer]:
        """Create a Redis without starting it, and remove it at the end of the block."""
        redis = RedisServer(self.fresh_directory(), self._core)
        redis.primary = primary
        with contextlib.ExitStack() as end:
            end.callback(redis.remove)
            yield redis

    @contextlib.contextmanager
    def competitor(self) -> Iterator[None]:
        """Run a process that computes without a pause on the servers' core."""
        with subprocess.Popen(["sh", "-c", "while :; do :; done"]) as process:
            try:
                if self._core is not None:
                    pin(process.pid, {self._core})
                yield
            finally:
                process.kill()

    def fresh_directory(self) -> Path:
        """Return a new path for the data of a server. It is removed at the end of the run."""
        return self._directory / f"server-{next(self._directory_numbers)}"

    @contextlib.contextmanager
    def running[AnyProcess: Process](self, server: AnyProcess) -> Iterator[AnyProcess]:
        """Start a server, and remove it at the end of the block."""
        try:
            server.start()
            yield server
        finally:
            server.remove()

    def sample(self, server: Process, turn: Callable[[], float]) -> Sample:
        """Call ``turn``, and return its result with the server's and load generator's CPU usage."""
        begin = time.monotonic()
        cpu = server.cpu()
        generator = time.process_time()
        figure = turn()
        seconds = time.monotonic() - begin
        return Sample(
            figure,
            (server.cpu() - cpu) / seconds,
            (time.process_time() - generator) / seconds,
        )

    def turns(self, players: Sequence[Player]) -> list[Side]:
        """Measure the servers alternately, and return the results of each."""
        turns = [partial(self.sample, server, turn) for server, turn in players]
        return [side(series) for series in alternate(turns, self.settings.rounds)]


def alternate[Result](turns: Sequence[Callable[[], Result]], rounds: int) -> list[list[Result]]:
    """Call each function once in each round, and return the results of each function.

    The order is reversed after each round (A B B A), so that neither a machine that is slowing down
    nor a cold cache favors one function.
    """
    results: list[list[Result]] = [[] for _ in turns]
    order = list(zip(turns, results, strict=True))
    for _ in range(rounds):
        for turn, series in order:
            series.append(turn())
        order.reverse()
    return results


def side(samples: Sequence[Sample]) -> Side:
    """Combine the measurements of one server: all results, and the median CPU utilization."""
    return Side(
        [sample.figure for sample in samples],
        statistics.median(sample.cpu for sample in samples),
        statistics.median(sample.generator for sample in samples),
    )


def choose_cores() -> tuple[int, int] | None:
    """Return a core for the servers and one for the load generator, or None if there is only
    one."""
    cores = sorted(own_cores())
    return (cores[0], cores[1]) if len(cores) > 1 else None
