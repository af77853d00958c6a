"""Fixtures that start real nodes."""

import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from tests.support.processes.harness import Process, no_trace_of_trouble
from tests.support.processes.ports import sole_use

# A shell script starts background jobs with SIGINT ignored. Restore the handler, because child
# processes would otherwise ignore SIGINT too.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

Start = Callable[..., Process]
"""A function that starts a node. It takes the arguments of ``Process``, except the directory."""


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """A function that starts nodes, which are killed after the test."""
    numbers = count()
    with ExitStack() as stack:

        def begin(*options: str, **arguments: Any) -> Process:
            where = tmp_path / f"node-{next(numbers)}"
            return stack.enter_context(Process(where, *options, **arguments))

        yield begin


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    """One node for all tests of a module. It must still be running at the end, with no errors."""
    with Process(tmp_path_factory.mktemp("shared")) as node:
        yield node
        assert node.child is not None
        assert node.child.poll() is None
        no_trace_of_trouble(node.log)


@pytest.fixture
def default_ports() -> Iterator[tuple[int, ...]]:
    """Reserve the node's default ports, so that only one test at a time uses them."""
    with sole_use(3012):
        yield 3012, 3013, 3014


@pytest.fixture
def node(start: Start) -> Process:
    """A fresh node with the default settings."""
    return start()
