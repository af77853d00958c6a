"""The package in ``examples/backends``, installed by pip: in its suites, and in real nodes."""

import shutil
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

import pytest

from tests.support.processes.harness import (
    OK,
    ROOT,
    Process,
    clean_environment,
    no_trace_of_trouble,
    run_to_end,
    wait_until,
)
from tests.support.processes.replica_set import Nodes
from tests.support.servers.etcd import running_etcd

EXAMPLE = ROOT / "examples/backends"
BACKENDS = {"NUN_STORAGE_STRATEGY": "sqlite", "NUN_OPLOG_STRATEGY": "metered"}


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Install the package, and return the PYTHONPATH that has it."""
    place = tmp_path_factory.mktemp("backends")
    source = shutil.copytree(EXAMPLE, place / "source")
    install = ["install", "--quiet", "--no-deps", "--target", place / "site", source]
    subprocess.run([sys.executable, "-m", "pip", *install], check=True, timeout=300)
    return f"{ROOT}:{place / 'site'}"


# -- the conformance suites ------------------------------------------------------------------------


def run_suites(directory: Path, *options: str, changes: Iterable[tuple[str, str]] = ()) -> str:
    """Run the tests of a copy of the example, in which texts are replaced; return the output."""
    copy = shutil.copytree(EXAMPLE, directory / "copy", ignore=shutil.ignore_patterns("build"))
    for right, wrong in changes:
        (path,) = [path for path in copy.rglob("*.py") if right in path.read_text()]
        path.write_text(path.read_text().replace(right, wrong))
    command = [sys.executable, "-m", "pytest", "-qx", "--tb=line", "--show-capture=no", *options]
    environment = clean_environment(PYTHONPATH=str(ROOT), PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    result = subprocess.run(
        command, cwd=copy, env=environment, capture_output=True, text=True, timeout=240
    )
    return f"{result.stdout}{result.stderr}status {result.returncode}"


def test_all_three_pass_their_suites(tmp_path: Path) -> None:
    output = run_suites(tmp_path)
    assert output.endswith("status 0"), output
    assert "skipped" not in output


LATER = """in_thread=lambda *call: __import__("twisted.internet.task").internet.task.deferLater(
    __import__("twisted.internet.reactor").internet.reactor, 0, *call)"""


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    "change",
    [
        ("in_thread=self.in_thread", LATER),
        ("previous is None or previous.partitions > header.partitions", "True"),
    ],
    ids=["with-a-reactor", "without-reuse"],
)
def test_a_storage_may_do_all_that_its_interface_allows(
    tmp_path: Path, change: tuple[str, str]
) -> None:
    output = run_suites(tmp_path, "-p", "pytest_twisted", "-k", "TestStorage", changes=[change])
    assert output.endswith("status 0"), output


BUFFERED_LOG = """
    _buffer = ()
    durable = property(lambda self: self.original.last.index + len(self._buffer) * 3)

    def append(self, *arguments):
        self._buffer += (arguments,)

    def sync(self):
        while self._buffer:
            self.original.append(*self._buffer[0])
            self._buffer = self._buffer[1:]
        return self.original.sync()

    def tick(self):"""
STOP_FOLLOWING = """        elif self.primary is not None:
            self._report(self.number, None)
"""
SAVE_EPOCH = """        if not voter.save_epoch(Epoch(state.number, 0)):
            return
"""


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("test", "changes", "finding"),
    [
        ("without_a_sync", [("\n    def tick(self):", BUFFERED_LOG)], "FAILED"),
        (
            "atomic and crash",
            [
                (
                    "transact(\n            *removals,",
                    "transact(*removals) or self._storage.transact(",
                )
            ],
            "has lost the previous snapshot",
        ),
        (
            "atomic and error",
            [("self.abort()\n            raise", "self.abort()")],
            "its snapshot is not stored",
        ),
        ("step_down_on_any", [(STOP_FOLLOWING, "")], "rule 2"),
        ("frozen_primary", [(STOP_FOLLOWING, ""), (SAVE_EPOCH, "")], "rule 3"),
    ],
    ids=["buffers", "deletes-first", "swallows", "follows-on", "follows-on-without-saving"],
)
def test_a_suite_finds_a_breach_of_the_central_rule(
    tmp_path: Path, test: str, changes: list[tuple[str, str]], finding: str
) -> None:
    assert finding in run_suites(tmp_path, "-k", test, changes=changes)


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("suite", "right", "wrong", "finding"),
    [
        ("Election", " if last <= voter.last", "", "rule 3"),
        ("Election", "last <= voter.last", "last.index <= voter.last.index", "rule 3"),
        ("Storage", "await self._storage.in_thread", "self._storage.in_thread", "FAILED"),
        ("Election", "voter.is_quorum(supporters)", "True", "rule 3"),
        ("Election", "0.9 * LEASE_SECONDS", "9 * LEASE_SECONDS", "rule 4"),
        ("Election", "if is_cut_off or ", "if ", "FAILED"),
        ("Storage", "ORDER BY part, id", "ORDER BY part DESC, id", "FAILED"),
        ("Storage", " AND draft IS NULL", "", "FAILED"),
        ("Oplog", "self.written(first, last, data)", "pass", "FAILED"),
    ],
)
def test_a_suite_finds_a_mistake(
    tmp_path: Path, suite: str, right: str, wrong: str, finding: str
) -> None:
    assert finding in run_suites(tmp_path, "-k", f"Test{suite}", changes=[(right, wrong)])


# -- real nodes ------------------------------------------------------------------------------------


@contextmanager
def writing(nodes: Nodes) -> Iterator[list[list[str]]]:
    """Keep writing new keys at each node. Yield the ledger: the keys that each has acknowledged."""
    ledger: list[list[str]] = [[] for _ in nodes.processes]
    ended = threading.Event()

    def write(place: int) -> None:
        keys = (f"key-{place}-{number}" for number in count())
        while not ended.wait(0.1):
            # The client asserts that the node listens, and that each response is complete.
            with suppress(OSError, AssertionError), nodes.processes[place].select("d") as client:
                while not ended.wait(0.005):
                    key = next(keys)
                    if client.ask(f"set {key} 1") == [OK]:
                        ledger[place].append(key)

    threads = [threading.Thread(target=write, args=[place]) for place in nodes.running]
    for thread in threads:
        thread.start()
    try:
        yield ledger
    finally:
        ended.set()
        for thread in threads:
            thread.join()


def wait_for_writes(ledger: list[list[str]], places: set[int]) -> None:
    goals = {place: len(ledger[place]) + 50 for place in places}
    wait_until(lambda: all(len(ledger[place]) > goals[place] for place in places), "writes", 60)


@pytest.mark.campaign
def test_no_acknowledged_write_is_lost_when_the_primary_is_killed_or_frozen(
    installed: str, tmp_path: Path
) -> None:
    everywhere = {0, 1, 2}
    settings = {**BACKENDS, "NUN_ELECTION": "etcd", "NUN_DECLUTTER_INTERVAL": "1"}
    with (
        running_etcd(tmp_path / "etcd") as url,
        Nodes(tmp_path, direct=True, PYTHONPATH=installed, ETCD_URLS=url, **settings) as nodes,
    ):
        nodes.processes[nodes.form()].create("d")
        with writing(nodes) as ledger:
            wait_for_writes(ledger, everywhere)
            for fault in (nodes.kill, nodes.pause, lambda place: nodes.processes[place].stop()):
                former = nodes.primary()
                fault(former)
                wait_for_writes(ledger, everywhere - {former})
                assert "Traceback" not in nodes.processes[former].log
                nodes.mend()
                wait_for_writes(ledger, everywhere)
        for place in everywhere:
            assert "election: the primary is" in nodes.processes[place].log
            assert "Traceback" not in nodes.processes[place].log
            nodes.kill(place)
        nodes.mend()
        acknowledged = {key for keys in ledger for key in keys}

        def stored_keys(process: Process) -> set[str]:
            listing = process.post("use-db d tok;read-concern linearizable;keys key-*")
            return set(listing.strip().split(","))

        wait_until(
            lambda: all(acknowledged <= stored_keys(process) for process in nodes.processes),
            "every acknowledged key on every node",
        )


def test_a_node_returns_from_the_sqlite_file_alone(installed: str, tmp_path: Path) -> None:
    with Process(tmp_path, variables={"PYTHONPATH": installed, **BACKENDS}) as node:
        node.create("d")
        node.post("use-db d tok;set k kept")
        assert node.stop() == 0
        assert "log entries written since the start: 2" in node.log
        no_trace_of_trouble(node.log)
        for path in set(node.data.iterdir()) - {node.data / "snapshots.sqlite"}:
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        assert "value kept" in node.start().post("use-db d tok;get k")


def test_the_election_asks_for_its_setting(installed: str, tmp_path: Path) -> None:
    settings = {"NUN_ELECTION": "etcd", "NUN_REPLICATE_ADDR": "127.0.0.1:1"}
    status, _, output = run_to_end(
        cwd=tmp_path, PYTHONPATH=installed, NUN_EXTERNAL_ADDR="127.0.0.1:2", **settings
    )
    assert (status, "Set ETCD_URLS" in output, "Traceback" in output) == (1, True, False), output
