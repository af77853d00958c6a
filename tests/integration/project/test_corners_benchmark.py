"""The scenarios of the group ``js-corners`` run, and report CPU time."""

import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any
from unittest.mock import Mock

import pytest

from benchmarks.browser.corners import WATCHES, IdlePage, Revision, Writer, in_node_js
from benchmarks.harness.bench import QUICK, Bench
from benchmarks.harness.servers import Node, ServerError
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.documents import ROOT


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    directory = tmp_path_factory.mktemp("corners")
    bench = Bench(directory, ROOT, Mock(), QUICK, cores=None, with_redis=False, say=print)
    with bench.node() as running:
        yield running


def test_a_burst_in_chromium_is_measured(browser: Any, node: Node) -> None:
    with ExitStack() as opened:
        assert Writer(browser, node, has_outbox=True, opened=opened).write(1, 500) > 0


def test_an_idle_page_is_measured(browser: Any, node: Node) -> None:
    with ExitStack() as opened:
        assert IdlePage(browser, node, watches=10, opened=opened).idle() > 0


@pytest.mark.campaign
@pytest.mark.skipif(shutil.which("node") is None, reason="Node.js is not installed")
def test_each_scenario_in_node_js_is_measured(node: Node) -> None:
    revision = Revision(ROOT, node)
    for scenario in (*WATCHES, "merge", "parse", "watch", "unwatch"):
        assert in_node_js(revision, scenario, 1000) > 0
    with pytest.raises(ServerError, match="the scenario unknown has failed"):
        in_node_js(revision, "unknown", 1000)
