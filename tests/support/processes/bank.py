"""A bank workload for fault tests on real nodes, whose log is in NATS or PostgreSQL (the engine).

Teller threads move money between accounts. Each transaction also increments a key of its own, so a
lost or repeated transaction is visible at the end. Watcher threads check that the balances add up
to zero in every state that they see, and resume on another node several times a second. Each node
connects to the engine through its own TCP proxies.
"""

import random
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Self

from nuntwist.client import OutcomeUnknown, Unavailable, connect
from tests.support.processes.fault_proxy import FaultProxy
from tests.support.processes.harness import LIMIT, Process, wait_until
from tests.support.processes.ports import free_ports

SET_NAME, DATABASE, TOKEN = "bank", "bank", "tok"
ACCOUNTS = [f"bank/account-{number}" for number in range(5)]
COUNT = "bank/count"
TELLERS, WATCHERS = 3, 2

Fault = Callable[[], Any]
"""A function that returns a context manager, which injects a fault and repairs it on exit."""


class Bank:
    """A context manager that runs three nodes (two members and a reader), with client threads that
    transfer money (tellers) and that watch the balances (watchers).

    :param ports: the ports of the engine's servers.
    :param url_of: builds the value of NUN_OPLOG from a list of ports.
    :param setup: Python code that each node runs before it starts, to override a constant.
    :ivar answered: the keys of the acknowledged transactions.
    :ivar unknown: the keys of the transactions with an unknown outcome. All others were refused.
    :ivar outages: by fault name, the seconds from each injection to the next acknowledged write.
    """

    def __init__(
        self, directory: Path, ports: Sequence[int], url_of: Callable[..., str], setup: str = ""
    ) -> None:
        self._stack = ExitStack()
        self.nodes: list[Process] = []
        self.urls: list[str] = []
        self._proxies: dict[Process, list[FaultProxy]] = {}
        for place, role in enumerate(({}, {}, {"NUN_ROLE": "reader"})):
            proxies = [FaultProxy(port) for port in ports]
            for proxy in proxies:
                self._stack.callback(proxy.close)
            # Rotate the list, so that each node tries a different engine server first.
            turned = [proxies[(place + step) % len(proxies)].port for step in range(len(proxies))]
            tcp, http = (f"127.0.0.1:{port}" for port in free_ports(2))
            variables = {"NUN_OPLOG": url_of(*turned), "NUN_SET_NAME": SET_NAME, **role}
            variables |= {"NUN_TCP_ADDR": tcp, "NUN_EXTERNAL_ADDR": tcp, "NUN_HTTP_ADDR": http}
            self.nodes.append(
                Process(directory / f"node-{place}", variables=variables, setup=setup)
            )
            self.urls.append(f"http://{http}")
            self._proxies[self.nodes[-1]] = proxies
        self.answered: set[str] = set()
        self.unknown: set[str] = set()
        self.outages: dict[str, list[float]] = {}
        self.resumed = 0
        self._times: list[tuple[float, float]] = []
        self._counts: list[int] = []
        self._pictures: list[dict[str, int]] = [{} for _ in range(WATCHERS)]
        self._errors: list[BaseException] = []
        self._tellers_end, self._watchers_end = threading.Event(), threading.Event()
        self._tellers: list[threading.Thread] = []
        self._watchers: list[threading.Thread] = []

    def __enter__(self) -> Self:
        with self._stack as stack:
            for node in self.nodes:
                stack.enter_context(node)
            self.primary().create(DATABASE, TOKEN)
            for url in self.urls:
                wait_until(lambda url=url: self._has_database(url), "the database")
            stack.callback(self._watchers_end.set)
            stack.callback(self._tellers_end.set)
            self._tellers = [self._thread(self._teller, place) for place in range(TELLERS)]
            self._watchers = [self._thread(self._watcher, place) for place in range(WATCHERS)]
            self.wait_for_write()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error: Any) -> None:
        self._stack.__exit__(*error)

    def _has_database(self, url: str) -> bool:
        with suppress(Exception), connect(url, DATABASE, token=TOKEN):
            return True
        return False

    # -- clients -------------------------------------------------------------------------------

    def _thread(self, work: Callable[[int], None], place: int) -> threading.Thread:
        def run() -> None:
            try:
                work(place)
            except BaseException as error:
                self._errors.append(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def _teller(self, place: int) -> None:
        rng, number = random.Random(place), 0
        # The last writer thread uses only the reader node, which is never the primary and so is
        # never paused. A client takes 30 seconds to give up on a paused node. If all writers were
        # waiting for one, the test would measure that timeout instead of the failover time.
        urls = self.urls[-1:] if place == TELLERS - 1 else self.urls[place:] + self.urls[:place]
        with connect(urls, DATABASE, token=TOKEN, timeout=20) as db:
            while not self._tellers_end.wait(0.02):
                number += 1
                key, amount = f"done/{place}/{number}", rng.randint(1, 100)
                source, target = rng.sample(ACCOUNTS, 2)
                changes = (COUNT, 1), (key, 1), (source, -amount), (target, amount)
                began = time.monotonic()
                try:
                    written = db.transaction(
                        [{"op": "increment", "key": name, "by": by} for name, by in changes]
                    )
                except OutcomeUnknown:
                    self.unknown.add(key)
                except Unavailable:
                    pass
                else:
                    self.answered.add(key)
                    self._counts.append(written.values[0])
                    self._times.append((began, time.monotonic()))

    def _watcher(self, place: int) -> None:
        mine, position, turn = self._pictures[place], None, place
        while not self._watchers_end.wait(0.02):
            turn += 1
            url = self.urls[turn % len(self.urls)]
            with (
                suppress(Unavailable),
                connect(url, DATABASE, token=TOKEN, timeout=1) as db,
                db.watch("bank/*", since=position) as watch,
            ):
                for step in range(20):
                    picture, before = watch.next(timeout=1), mine.get(COUNT, 0)
                    self.resumed += not step and position is not None and not picture.reset
                    if picture.reset:
                        mine.clear()
                    mine.update(picture)
                    position = picture.position
                    assert sum(mine.get(key, 0) for key in ACCOUNTS) == 0, (url, mine)
                    assert mine.get(COUNT, 0) >= before, f"{url} went back from {before}: {mine}"

    def _wait(self, condition: Callable[[], object], what: str) -> None:
        wait_until(lambda: self._errors or condition(), what)
        if self._errors:
            raise self._errors[0]

    def wait_for_write(self) -> float:
        """Wait until a write that starts after this call is acknowledged, and return how many
        seconds that took."""
        now, seen = time.monotonic(), len(self._times)

        def ends() -> list[float]:
            return [end for began, end in self._times[seen:] if began > now]

        self._wait(ends, "an answered write")
        return min(ends()) - now

    # -- faults --------------------------------------------------------------------------------

    def primary(self) -> Process:
        """Wait until exactly one running node says that it is the primary, and return it."""
        found: list[Process] = []

        def is_known() -> bool:
            running = [node for node in self.nodes if node.child is not None]
            found[:] = [node for node in running if "(self):Primary" in node.admin("cluster-state")]
            return len(found) == 1

        self._wait(is_known, "one primary")
        return found[0]

    def wait_until_all_serve(self) -> None:
        """Wait until every node has all writes that were acknowledged before this call."""
        wanted = max(self._counts)

        def shows(url: str) -> bool:
            with suppress(Unavailable), connect(url, DATABASE, token=TOKEN, timeout=2) as db:
                return bool((db.get(COUNT) or 0) >= wanted)
            return False

        for url in self.urls:
            self._wait(lambda url=url: shows(url), f"{url} to catch up")

    @contextmanager
    def primary_killed(self) -> Iterator[None]:
        node = self.primary()
        node.kill()
        yield
        node.start()

    @contextmanager
    def primary_paused(self) -> Iterator[None]:
        node = self.primary()
        node.send_signal(signal.SIGSTOP)
        yield
        node.send_signal(signal.SIGCONT)

    def primary_cut_off(self) -> Any:
        """Cut the primary off from the engine that stores the log, but not from the other nodes or
        the clients."""
        return self.cut_off(self.primary())

    def follower_cut_off(self) -> Any:
        primary = self.primary()
        return self.cut_off(random.choice([node for node in self.nodes if node is not primary]))

    @contextmanager
    def cut_off(self, *nodes: Process) -> Iterator[None]:
        """Hold back all data between the given nodes and the engine that stores the log."""
        proxies = [proxy for node in nodes for proxy in self._proxies[node]]
        for proxy in proxies:
            proxy.switch("delays")
        yield
        for proxy in proxies:
            proxy.switch("open")

    def suffer(self, fault: Fault, at_least: float = 0.0) -> None:
        """Inject a fault, repair it, and wait until all nodes have caught up.

        The fault lasts until a write has been acknowledged and ``at_least`` seconds have passed.
        """
        with fault():
            outage = self.wait_for_write()
            self.outages.setdefault(fault.__name__, []).append(round(outage, 2))
            time.sleep(max(0.0, at_least - outage))
        self.wait_for_write()
        self.wait_until_all_serve()

    # -- the audit -----------------------------------------------------------------------------

    def audit(self) -> None:
        """Stop the clients, and check their results against the data on every node."""
        self._tellers_end.set()
        for thread in self._tellers:
            thread.join(LIMIT)
        with connect(self.urls, DATABASE, token=TOKEN, timeout=LIMIT) as db:
            self._counts.append(db.increment(COUNT))
        self.wait_until_all_serve()
        states = []
        for url in self.urls:
            with connect(url, DATABASE, token=TOKEN, timeout=LIMIT) as db:
                states.append((dict(db.query("bank/*")), dict(db.query("done/*"))))
        bank, done = states[0]
        assert all(state == states[0] for state in states), "the nodes differ"
        assert not self.answered - done.keys(), "answered writes are lost"
        assert not done.keys() - self.answered - self.unknown, "refused writes were done"
        assert set(done.values()) == {1}, "writes were done twice"
        assert len(set(self._counts)) == len(self._counts), "two writes got the same number"
        assert bank[COUNT] == len(done) + 1
        assert sum(bank.get(key, 0) for key in ACCOUNTS) == 0
        self._wait(lambda: all(mine == bank for mine in self._pictures), "the watchers")
        assert self.resumed
        self._watchers_end.set()
        for thread in self._watchers:
            thread.join(LIMIT)
        for node in self.nodes:
            for log in node.directory.glob("log-*"):
                assert "Traceback" not in log.read_text(errors="replace"), log
        print(f"{len(self.answered)} answered, {len(self.unknown)} unknown, {self.resumed} resumed")
        for name, seconds in self.outages.items():
            print(f"{name}: the next write was answered after {sorted(seconds)} s")
