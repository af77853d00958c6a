"""Runs inside the node's process, and writes its reactor stalls and memory usage to a file."""

import gc
import mmap
import pickle
import resource
import signal
import sys
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from time import process_time, thread_time
from traceback import walk_stack
from types import FrameType
from typing import Any, Final

from nuntwist.net.http.server import HttpSite

FILE: Final = "probe"
TICK_SECONDS: Final = 0.005
IDLE_SECONDS: Final = 0.0005
"""The node counts as idle if it uses less CPU time than this between two ticks of the probe's
timer."""


@dataclass
class Reading:
    """The measurements since the node became ready. A *step* is the reactor's work between two
    ticks of the probe's timer.

    :ivar ticks: the number of steps; ``busy_tick`` is the latest one that was not idle.
    :ivar busy: the CPU time of all steps that were not idle, in seconds.
    :ivar step: the longest step, in which ``running`` was on the stack most of the time.
    :ivar resident: the most bytes that the process has had in memory.
    :ivar counted: the most bytes that the node's limits have counted at once.
    :ivar objects: the small objects that were alive when the node last became idle.
    """

    ticks: int = 0
    busy_tick: int = 0
    busy: float = 0.0
    step: float = 0.0
    running: str = ""
    resident: int = 0
    counted: int = 0
    objects: int = 0


def read(directory: Path) -> Reading:
    """Return the latest measurements of the node that runs in a directory."""
    path = directory / FILE
    data = path.read_bytes()
    # The node may be writing the file, so read it until two reads agree.
    while data != (again := path.read_bytes()):
        data = again
    reading: Reading = pickle.loads(data)
    return reading


def install() -> None:
    """Measure the node that this process is about to start in the current directory."""
    probe = _Probe()
    construct = HttpSite.__init__

    def construct_and_start(site: HttpSite, *args: Any, **kwargs: Any) -> None:
        construct(site, *args, **kwargs)
        # All sites of a node share its policy and its pipeline, so the first one is enough.
        HttpSite.__init__ = construct  # type: ignore[method-assign]  # the hook ends
        probe.start(site)

    HttpSite.__init__ = construct_and_start  # type: ignore[method-assign,assignment]  # a hook


class _Probe:
    def __init__(self) -> None:
        self._reading = Reading()
        self._samples: Counter[tuple[str, ...]] = Counter()
        self._collecting = 0.0
        self._began: float | None = None
        self._process_time = 0.0
        Path(FILE).write_bytes(pickle.dumps(self._reading).ljust(mmap.PAGESIZE))
        with Path(FILE).open("r+b") as file:
            self._shared = mmap.mmap(file.fileno(), 0)

    def start(self, site: HttpSite) -> None:
        from twisted.internet import reactor

        self._site = site
        self._reactor: Any = reactor
        gc.callbacks.append(self._time_collection)
        signal.signal(signal.SIGPROF, self._sample)
        signal.setitimer(signal.ITIMER_PROF, 0.01, 0.01)
        self._reactor.callLater(0.0, self._tick)

    def _tick(self) -> None:
        reading = self._reading
        now = thread_time()
        seconds = 0.0 if self._began is None else now - self._began
        reading.ticks += 1
        # The node is also busy if other threads are hashing tokens, or if the scheduler still holds
        # postponed work of clients, even though the reactor's thread looks idle.
        all_threads = process_time() - self._process_time
        scheduler = self._site.pipeline.scheduler
        if all_threads > IDLE_SECONDS or scheduler._visitors.size or scheduler._handshakes.size:
            reading.busy_tick = reading.ticks
            reading.busy += seconds
        if seconds > reading.step:
            reading.step = seconds
            reading.running = self._running(seconds)
        self._samples = Counter()
        self._collecting = 0.0
        if reading.ticks == reading.busy_tick + 1:
            reading.objects = sys.getallocatedblocks()
            now = thread_time()
        self._began = now
        self._process_time = process_time()
        unit = 1 if sys.platform == "darwin" else 1024
        reading.resident = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit
        reading.counted = max(reading.counted, self._counted())
        data = pickle.dumps(reading)
        self._shared[: len(data)] = data
        self._reactor.callLater(TICK_SECONDS, self._tick)

    def _counted(self) -> int:
        policy = self._site.policy
        pipeline = self._site.pipeline
        buffers = policy.input_memory.total + policy.output_memory.total
        return buffers + pipeline.subscriptions.total + pipeline.state._catalogue.memory.used

    def _running(self, seconds: float) -> str:
        samples = dict(self._samples)
        maximum = max(samples.values(), default=0)
        common = [stack for stack, count in samples.items() if 2 * count > maximum]
        running = " < ".join(max(common, key=len, default=())[:9])
        if self._collecting > seconds / 4:
            running += f", with {self._collecting * 1_000:.0f} ms of garbage collection"
        return running

    def _sample(self, number: int, frame: FrameType | None) -> None:
        stack = [caller.f_code.co_qualname for caller, _ in walk_stack(frame)]
        self._samples.update(tuple(stack[depth:]) for depth in range(len(stack)))

    def _time_collection(self, phase: str, details: object) -> None:
        self._collecting += thread_time() if phase == "stop" else -thread_time()
