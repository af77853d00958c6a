"""What all tests share: how hypothesis runs, marks by directory, and the rule for unit tests."""

from __future__ import annotations

import contextlib
import importlib
import os
import pkgutil
import socket
from collections.abc import Generator
from pathlib import Path
from typing import NoReturn

import coverage
import pytest
from hypothesis import HealthCheck, settings

# This must precede the first import of a helper, so that its failed assertions show their values.
pytest.register_assert_rewrite("tests.support")

from tests.support.cases import CAMPAIGN  # noqa: E402
from tests.support.processes import reaper  # noqa: E402
from tests.support.processes.ports import free_ports  # noqa: E402

_HERE = Path(__file__).parent

EXAMPLES = 2_000 if CAMPAIGN else 40
"""Of each test with hypothesis. The faults that tests put into the code are found within 20."""

# A busy machine must not fail a test for being slow; in CI every run tries the same examples.
settings.register_profile(
    "default",
    max_examples=EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("ci", settings.get_profile("default"), derandomize=True)
settings.load_profile("ci" if os.environ.get("CI") else "default")


def pytest_configure(config: pytest.Config) -> None:
    """Make sure that no process outlives the run. Workers of xdist share the main one's reaper."""
    if not hasattr(config, "workerinput"):
        config.add_cleanup(reaper.start())


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark everything under tests/integration, and what tries many cases."""
    for item in items:
        if _HERE / "integration" in item.path.parents:
            item.add_marker(pytest.mark.integration)
        if item.get_closest_marker("hypothesis"):
            item.add_marker(pytest.mark.many_cases)


@contextlib.contextmanager
def _unmeasured() -> Generator[None]:
    """Pause the measuring of coverage, which makes all code up to three times as slow.

    (The mark no_cover of pytest-cov is for this, but each process of pytest-xdist measures twice,
    and what began first goes on then.)
    """
    stopped = []
    while (measuring := coverage.Coverage.current()) is not None:
        measuring.stop()
        stopped.append(measuring)
    try:
        yield
    finally:
        for measured in reversed(stopped):
            measured.start()


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None]:
    """Measure the loading of the package, but not that of the tests."""
    if coverage.Coverage.current() is not None:
        for module in pkgutil.walk_packages([str(_HERE.parent / "nuntwist")], "nuntwist."):
            if not module.name.endswith("__main__"):
                importlib.import_module(module.name)
    with _unmeasured():
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None]:
    """Measure no coverage where many cases are tried: it would only say that one came by."""
    with _unmeasured() if item.get_closest_marker("many_cases") else contextlib.nullcontext():
        return (yield)


@pytest.fixture(autouse=True)
def _no_real_network(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Unit tests touch no real socket: one that tries fails."""
    if not {_HERE / "unit", _HERE / "fuzz", _HERE / "simulation"} & {*request.path.parents}:
        return

    def refuse(*_: object) -> NoReturn:
        pytest.fail("a unit test may not open a real connection or port")

    # urllib3 binds a socket when it is imported, to learn whether there is IPv6.
    with contextlib.suppress(ImportError):
        importlib.import_module("urllib3")

    for name in ("bind", "connect", "connect_ex"):
        monkeypatch.setattr(socket.socket, name, refuse)


@pytest.fixture
def free_port() -> int:
    """A TCP port of the loopback interface that nobody uses right now."""
    (port,) = free_ports(1)
    return port
