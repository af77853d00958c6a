"""Each browser tells its page that the node is full. Browsers treat close codes differently."""

import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from selenium.webdriver.common.keys import Keys

from tests.support.browsers.webdriver import Browser, in_one_browser
from tests.support.inputs.attacks import Caller
from tests.support.processes.harness import PASSWORD, USER, Process

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs several loopback addresses")

CONNECTIONS = 8
CONNECT = """
window.problems = [];
window.db = client.connect({ database: "d", token: "tok" });
db.onproblem = (problem) => problems.push(problem ?? null);
"""


def test_a_page_learns_that_the_node_is_full_and_recovers(
    any_browser: Browser, tmp_path: Path
) -> None:
    public = tmp_path / "public"
    public.mkdir()
    (public / "index.html").write_text('<!doctype html><link rel="icon" href="data:,">')
    settings = {
        "NUN_PUBLIC_DIR": str(public),
        "NUN_TRUSTED_PROXIES": "127.0.0.1",
        "NUN_MAX_CONNECTIONS": str(CONNECTIONS),
    }
    with Process(tmp_path, variables=settings) as node:
        node.create("d")
        host, port = node.address("HTTP")
        tab = any_browser.open(f"http://{host}:{port}/")
        tab.run("window.client = await import('/nuntwist.js');")
        back_ends = [Caller((host, port), "d", token="tok") for _ in range(CONNECTIONS)]
        tab.run(CONNECT)
        tab.wait_for("db.problem === 'busy'")
        for back_end in back_ends:
            back_end.close()
        tab.wait_for("db.status === 'online'")
        assert tab.evaluate("problems") == ["busy", None]


@in_one_browser
def test_the_console_works_on_a_full_node(any_browser: Browser, tmp_path: Path) -> None:
    settings = {"NUN_MAX_CONNECTIONS": str(CONNECTIONS)}
    with Process(tmp_path, variables=settings) as node, ExitStack() as back_ends:
        node.create("inventory")
        for _ in range(CONNECTIONS):
            back_ends.enter_context(node.select("inventory"))
        host, port = node.address("HTTP")
        tab = any_browser.open(f"http://{host}:{port}/console")
        tab.expect_text("Admin name")
        tab.find("[autocomplete=username]").send_keys(USER)
        tab.find("[type=password]").send_keys(PASSWORD, Keys.ENTER)
        tab.expect_text("inventory")
