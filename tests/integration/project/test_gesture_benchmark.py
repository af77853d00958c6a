"""The benchmark of clicks measures through its lines. A busy machine only lengthens the times."""

from contextlib import ExitStack
from pathlib import Path
from typing import Any
from unittest.mock import Mock

from benchmarks.browser.application import SMALL, running_application
from benchmarks.browser.gesture import Line, PagePair
from benchmarks.harness.bench import QUICK, Bench
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.documents import ROOT


def test_each_click_takes_at_least_a_round_trip(browser: Any, tmp_path: Path) -> None:
    bench = Bench(tmp_path, ROOT, Mock(), QUICK, cores=None, with_redis=False, say=print)
    with running_application(bench, ROOT) as node, ExitStack() as opened:
        pair = PagePair(browser, node, Line("distant", round_trip=0.2), opened)
        pair.use_node(SMALL)
        delays = pair.click(3, pause=0.0)
    assert len(delays) == 3
    assert min(delays) > 190


def test_the_first_load_takes_at_least_two_round_trips(tmp_path: Path) -> None:
    bench = Bench(tmp_path, ROOT, Mock(), QUICK, cores=None, with_redis=False, say=print)
    line = Line("distant", round_trip=0.2)
    with running_application(bench, ROOT) as node, line.to(node.http_address[1]) as proxy:
        assert SMALL.load_alone(proxy.url, bench.fresh_directory()) > 390
