"""A transaction that cannot be interrupted ends its node once, and is then refused."""

import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from nuntwist.base.time_limit import STUCK_STATUS
from nuntwist.client import Internal, connect
from tests.support.processes.command_line import url
from tests.support.processes.harness import LIMIT, Process

FUNCTIONS = """
import itertools, os, pathlib, signal
from nuntwist.app import App

app = App()

def c_call():
    sum(itertools.repeat(0))

def bare_except(depth=30):
    while depth:
        try:
            bare_except(depth - 1)
        except:
            pass

def killed():
    os.kill(os.getpid(), signal.SIGKILL)

@app.transaction
def run(context, how: str = "") -> str:
    if how and not pathlib.Path(__file__).with_name("corrected").exists():
        globals()[how]()
    return "done"
"""


@pytest.fixture
def node(tmp_path: Path, free_port: int) -> Iterator[Process]:
    (tmp_path / "public").mkdir()
    (tmp_path / "rules.toml").touch()
    (tmp_path / "functions.py").write_text(FUNCTIONS)
    variables = {"NUN_FUNCTION_TIMEOUT": "0.2", "NUN_HTTP_ADDR": f"127.0.0.1:{free_port}"}
    with Process(tmp_path, "--app", str(tmp_path), variables=variables) as node:
        node.create("app")
        yield node


@pytest.mark.parametrize(
    ("how", "statuses"),
    [
        ("c_call", [STUCK_STATUS]),
        ("bare_except", [STUCK_STATUS]),
        ("killed", [-signal.SIGKILL] * 3),
    ],
)
def test_a_call_that_ends_the_node_is_refused_until_a_clean_restart(
    node: Process, how: str, statuses: list[int]
) -> None:
    with ThreadPoolExecutor() as pool, connect(url(node), "app", token="tok", timeout=LIMIT) as db:
        call = pool.submit(db.call, "run", {"how": how}, timeout=3 * LIMIT)
        for status in statuses:
            assert node.wait() == status
            assert (f" in {how}\n" in node.log) == (status == STUCK_STATUS)
            node.launch()
        with pytest.raises(Internal, match="these arguments have crashed the node"):
            call.result()
        assert db.call("run") == "done"
        (node.directory / "corrected").touch()
        assert node.stop() == 0
        assert "the function run has ended the previous process" in node.log
        node.start()
        assert db.call("run", {"how": how}) == "done"
