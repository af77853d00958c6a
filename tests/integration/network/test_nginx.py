"""The nginx configuration of the documentation, with a real nginx and a page in a real browser."""

import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from nuntwist import config
from tests.support.browsers.browser import BROWSER_OPTIONS, CHROMIUM, expect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as browser_marks
from tests.support.documents import block, section
from tests.support.inputs.board import BOARD, BOARD_RULES, ROOT
from tests.support.processes.harness import LIMIT, Process, wait_until
from tests.support.processes.ports import free_ports
from tests.support.processes.wire import create_with_rules

NGINX = shutil.which("nginx", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
pytestmark = [
    *browser_marks,
    pytest.mark.skipif(NGINX is None, reason="no nginx is installed"),
]
GUIDE = ROOT / "docs/operations/network.md"
SERVER = block(GUIDE, "nginx", "Configure nginx")
SETTINGS = dict(re.findall(r"(?m)^    (NUN_\w+)=(.*)", section(GUIDE, "Configure the node")))

CLASSIC = """() => new Promise((resolve, reject) => {
    const socket = new WebSocket(`ws://${location.host}/nun`);
    socket.onopen = () => socket.send("use-db board board-token");
    socket.onmessage = (event) => resolve(event.data);
    socket.onclose = () => reject(new Error("The connection was closed."));
})"""
EVENT_AFTER_PUT = """() => new Promise((resolve, reject) => {
    const events = new EventSource("/v1/db/board/events?watch=news&token=board-token");
    events.addEventListener("ready", () => {
        events.addEventListener("changes", (event) => resolve(event.data));
        fetch("/v1/db/board/keys/news?token=board-token", { method: "PUT", body: '"fresh"' });
    });
    events.onerror = () => reject(new Error("The stream has failed."));
    setTimeout(events.onerror, 60000);
})"""


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture
def site(tmp_path: Path) -> Iterator[str]:
    """Run a node behind nginx as the guide says, but on free ports, and yield the site's URL."""
    front, http, websocket, tcp = free_ports(4)
    ports = {
        "listen 80": f"listen 127.0.0.1:{front}",
        ":3013": f":{http}",
        ":3012": f":{websocket}",
        ":3014": f":{tcp}",
    }

    def moved(text: str) -> str:
        return re.sub("|".join(ports), lambda found: ports[found[0]], text)

    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    paths = "".join(f"{kind}_temp_path {kind};" for kind in kinds)
    (tmp_path / "nginx.conf").write_text(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}\n"
        f"http {{ access_log off; {paths}\n{moved(SERVER)}}}\n"
    )
    (tmp_path / "public").mkdir()
    (tmp_path / "public" / "index.html").write_text(BOARD)
    command = [str(NGINX), "-p", str(tmp_path), "-c", "nginx.conf"]
    defaults = {
        setting.variable: moved(setting.default)
        for setting in config.SETTINGS
        if setting.default.startswith("127.0.0.1:")
    }
    variables = defaults | SETTINGS
    with Process(tmp_path, variables=variables) as node, subprocess.Popen(command) as nginx:
        try:
            node.create("board", "board-token")
            create_with_rules(node, "ideas", BOARD_RULES)
            wait_until(lambda: is_listening(front) or nginx.poll() is not None, "nginx to listen")
            assert nginx.poll() is None
            yield f"http://app.example.com:{front}"
        finally:
            nginx.terminate()
            nginx.wait(LIMIT)


def test_live_updates_events_and_classic_commands_work_behind_nginx(
    browser: Any, site: str
) -> None:
    # The site needs a real host name, because the node always accepts the origin localhost.
    options = ["--host-resolver-rules=MAP app.example.com 127.0.0.1", "--no-proxy-server"]
    launch = browser.browser_type.launch
    with launch(executable_path=CHROMIUM, args=[*BROWSER_OPTIONS, *options]) as visitor:
        one, two = visitor.new_page(), visitor.new_page()
        one.goto(site)
        two.goto(f"{site}/board/42")
        one.get_by_placeholder("A new card").fill("milk")
        one.get_by_placeholder("A new card").press("Enter")
        expect(two.locator("li")).to_have_text("milk: 0 votes")
        assert "fresh" in one.evaluate(EVENT_AFTER_PUT)
        assert one.evaluate(CLASSIC) == "ok \n"
        assert one.evaluate("fetch('/metrics').then((answer) => answer.status)") == 403
