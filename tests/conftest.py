"""Configuration for all tests: Hypothesis profiles, markers, and no sockets in unit tests."""

import contextlib
import gc
import importlib
import os
import socket
import tempfile
from collections import defaultdict
from collections.abc import Generator
from pathlib import Path
from typing import NoReturn

import pytest
from hypothesis import HealthCheck, is_hypothesis_test, settings
from twisted.logger import globalLogPublisher

# This must precede the first import of a helper, so that its failed assertions show their values.
pytest.register_assert_rewrite("tests.support")

from tests.support.cases import CAMPAIGN, spread  # noqa: E402
from tests.support.log_formats import FORMAT_FAILURES  # noqa: E402
from tests.support.processes import reaper  # noqa: E402
from tests.support.processes.ports import free_ports  # noqa: E402

_HERE = Path(__file__).parent
_LEFT_TO_CAMPAIGN = pytest.mark.skip(reason="`make campaign` runs this case")

EXAMPLES = 2_000 if CAMPAIGN else 40
"""The number of examples per Hypothesis test. Deliberately planted faults are found within 20."""

# A busy machine must not fail a test for being slow; in CI every run tries the same examples.
settings.register_profile(
    "default",
    max_examples=EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("ci", settings.get_profile("default"), derandomize=True)
settings.load_profile("ci" if os.environ.get("CI") else "default")

# Some tests run make, which must not inherit the arguments of the make that started the tests.
for _variable in ("MAKEFLAGS", "ARGS", "TESTS"):
    os.environ.pop(_variable, None)


def pytest_configure(config: pytest.Config) -> None:
    """Start the reaper, which kills leftover processes, and choose a directory for the local
    password. The xdist workers share both."""
    if not hasattr(config, "workerinput"):
        config.add_cleanup(reaper.start())
        # Nodes without credentials must not read or create the developer's local password.
        directory = tempfile.TemporaryDirectory(prefix="nuntwist-config-")
        os.environ["XDG_CONFIG_HOME"] = directory.name
        config.add_cleanup(directory.cleanup)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark the tests under tests/integration, and the property tests. Skip the slow cases."""
    if item.path.is_relative_to(_HERE / "integration"):
        item.add_marker(pytest.mark.integration)
    if is_hypothesis_test(getattr(item, "obj", None)):
        item.add_marker(pytest.mark.many_cases)
    if item.get_closest_marker("campaign") and not CAMPAIGN:
        item.add_marker(_LEFT_TO_CAMPAIGN)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Of the selected cases of each test that is marked ``sample(N)``, skip all but N."""
    cases_by_test = defaultdict(list)
    for item in () if CAMPAIGN else items:
        marker = item.get_closest_marker("sample")
        if marker is not None and not item.get_closest_marker("campaign"):
            cases_by_test[item.nodeid.partition("[")[0], marker.args[0]].append(item)
    for (test, count), cases in cases_by_test.items():
        chosen = spread(cases, count, test)
        for case in cases:
            if case not in chosen:
                case.add_marker(_LEFT_TO_CAMPAIGN)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None]:
    """Keep the garbage collector from scanning modules and collected tests, which all stay alive.

    The scans would take a third of the time of the collection. Young objects are collected less
    often too, because each in-memory node creates thousands.
    """
    gc.set_threshold(20_000, 10, 10)
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, exitstatus: int) -> None:
    """Explain an empty selection, for which make would only print "Error 5"."""
    if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        terminalreporter.write_line("ERROR: no test is selected. Check TESTS and ARGS.", red=True)


@pytest.fixture(autouse=True, scope="module")
def _freeze_survivors() -> None:
    """Keep the garbage collector from scanning the reports and libraries of earlier test files."""
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def _no_real_network(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Fail any unit test that binds or connects a real socket."""
    if request.node.get_closest_marker("integration"):
        return

    def refuse(*_: object) -> NoReturn:
        pytest.fail("a unit test may not open a real connection or port")

    # urllib3 binds a socket when it is imported, to learn whether there is IPv6.
    with contextlib.suppress(ImportError):
        importlib.import_module("urllib3")

    for name in ("bind", "connect", "connect_ex"):
        monkeypatch.setattr(socket.socket, name, refuse)


@pytest.fixture(autouse=True)
def _no_local_password(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Hide the local password of earlier tests from the clients of in-memory nodes."""
    if not request.node.get_closest_marker("integration"):
        monkeypatch.setenv("XDG_CONFIG_HOME", os.devnull)


@pytest.fixture(autouse=True, scope="session")
def _own_state_directory(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Keep the copies that restores make out of the developer's home directory."""
    os.environ["XDG_STATE_HOME"] = str(tmp_path_factory.mktemp("state"))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    """Read the logs of child processes before ``tmp_path`` is deleted."""
    folder = getattr(item, "funcargs", {}).get("tmp_path")
    if folder is not None and item.get_closest_marker("integration"):
        # These are the logs of a ``TemporaryNode``, and of nodes that have no ``Launcher``.
        for name in ("node.log", "log", "screen"):
            for path in (*folder.glob(name), *folder.glob(f"*/{name}")):
                FORMAT_FAILURES.follow(path)
    FORMAT_FAILURES.scan_files()


@pytest.fixture(autouse=True)
def _log_events_can_be_formatted() -> Generator[None]:
    """Fail any test during which this process or a child logs an event with a wrong format."""
    globalLogPublisher.addObserver(FORMAT_FAILURES)
    yield
    if messages := FORMAT_FAILURES.take():
        pytest.fail(messages[0])


@pytest.fixture
def free_port() -> int:
    """Return a TCP port on the loopback interface that is currently unused."""
    (port,) = free_ports(1)
    return port
