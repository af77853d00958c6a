"""Each browser accepts the compressed messages and the pings of a large view over TLS."""

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from nuntwist.client import connect
from tests.support.browsers.webdriver import Browser, Tab
from tests.support.inputs.certificates import Authority
from tests.support.processes.harness import PASSWORD, USER, Process
from tests.support.processes.launcher import LIMIT
from tests.support.processes.ports import free_ports
from tests.support.processes.wire import create_with_rules

RULES = """
auth.anonymous = "600/hour"
keys."rows/{id}".list = "anyone"
"""
HTML = """<!doctype html><script type="module">
import { connect } from "/nuntwist.js";

window.sockets = [];
class RecordedSocket extends WebSocket {
  constructor(url) {
    super(url);
    sockets.push(this);
  }
}
const db = connect({ database: "app", WebSocket: RecordedSocket });
db.watch("rows/*", (rows) => (window.rows = rows));
</script>"""
WORDS = [f"word{number}" for number in range(1000, 1500)]
WORDS_IN_ROW = 111
"""A word and its space take 9 bytes, so a row has 1 kB."""
TRANSACTIONS = 20
ROWS_IN_TRANSACTION = 100


@pytest.fixture
def tls_port() -> int:
    return free_ports(1)[0]


@pytest.fixture
def node(tmp_path: Path, tls_port: int) -> Iterator[Process]:
    """A node that serves the page over TLS, and the back end without it."""
    public = tmp_path / "public"
    public.mkdir()
    (public / "index.html").write_text(HTML)
    key, certificate = Authority(tmp_path / "ca").issue(tmp_path)
    tls = f"ssl:{tls_port}:interface=127.0.0.1:privateKey={key}:certKey={certificate}"
    variables = {"NUN_HTTP_ADDR": f"127.0.0.1:0,{tls}", "NUN_PUBLIC_DIR": str(public)}
    with Process(tmp_path / "node", variables=variables) as node:
        create_with_rules(node, "app", RULES)
        yield node


def write_rows(node: Process) -> dict[str, str]:
    """Write the rows as fast as the node takes them, and return them by key."""
    generator = random.Random(0)
    rows: dict[str, str] = {}
    host, port = node.address("HTTP")
    url = f"http://{host}:{port}"
    with connect(url, "app", user=USER, token=PASSWORD, timeout=LIMIT) as back_end:
        for transaction in range(TRANSACTIONS):
            keys = [f"rows/{transaction}-{row}" for row in range(ROWS_IN_TRANSACTION)]
            for key in keys:
                rows[key] = " ".join(generator.choices(WORDS, k=WORDS_IN_ROW))
            back_end.transaction([{"op": "set", "key": key, "value": rows[key]} for key in keys])
    return rows


def check_view(tab: Tab, rows: dict[str, str]) -> None:
    """Check that a page gets exactly these rows, over its first connection and with compression."""
    tab.wait_for("window.rows?.size === args[0]", len(rows))
    assert tab.evaluate("Object.fromEntries(rows)") == rows
    assert tab.evaluate("sockets.map((socket) => socket.readyState === WebSocket.OPEN)") == [True]
    assert tab.evaluate("sockets[0].url").startswith("wss:")
    assert "permessage-deflate" in tab.evaluate("sockets[0].extensions")


@pytest.mark.campaign
def test_a_burst_and_a_first_load_arrive_complete_over_tls(
    any_browser: Browser, node: Process, tls_port: int
) -> None:
    url = f"https://127.0.0.1:{tls_port}/"
    early_tab = any_browser.open(url)
    early_tab.wait_for("window.rows?.size === 0")
    rows = write_rows(node)
    check_view(early_tab, rows)
    late_tab = any_browser.open(url)
    check_view(late_tab, rows)
