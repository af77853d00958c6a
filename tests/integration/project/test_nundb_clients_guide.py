"""The first steps of the guide to classic clients, as a reader pastes them."""

import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.documents import block, blocks, section
from tests.support.processes.harness import LIMIT, PASSWORD, USER, Process, clean_environment

ROOT = Path(__file__).parents[3]
CHROMIUM = shutil.which("chromium")
PORTS = {"3012": "WebSocket", "3013": "HTTP", "3014": "TCP"}
CLIENTS = ROOT / "docs/guide/nundb-clients.md"


def session_lines() -> list[str]:
    scripts = blocks(CLIENTS, "sh", "Create a database")
    scripts += blocks(CLIENTS, "sh", "Connect your client")
    return "".join(scripts).splitlines()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    with Process(tmp_path_factory.mktemp("readme")) as node:
        yield node


class Background:
    """A program that runs in the background until the test ends."""

    def __init__(self, command: list[str], **variables: str) -> None:
        self.child = subprocess.Popen(
            command,
            cwd=ROOT,
            env=clean_environment(**variables),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
        )

    def line(self) -> str:
        assert self.child.stdout is not None
        return self.child.stdout.readline()

    def __enter__(self) -> Background:
        return self

    def __exit__(self, *_: object) -> None:
        self.child.kill()
        self.child.communicate()


def here(line: str, node: Process) -> list[str]:
    """Split a documented command, and adapt it to this test's node and virtual environment."""
    words = shlex.split(line)
    if words[0] == "nun-db":
        host = "http://127.0.0.1:3013"
        words[:1] = [sys.executable, "-m", "nuntwist.cli", "-h", host, "-u", USER, "-p", PASSWORD]
    elif words[0] == ".venv/bin/python":
        words[0] = sys.executable
        words += ["--url", "ws://127.0.0.1:3012"]
    for port, what in PORTS.items():
        words = [re.sub(rf"\b{port}\b", str(node.address(what)[1]), word) for word in words]
    return words


def run(line: str, node: Process) -> str:
    done = subprocess.run(
        here(line, node),
        cwd=ROOT,
        env=clean_environment(),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=LIMIT,
    )
    assert done.returncode == 0, done
    return done.stdout


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
@pytest.mark.smoke
def test_the_first_session_of_the_clients_guide_prints_what_the_guide_says(node: Process) -> None:
    choose, *lines = session_lines()
    token = subprocess.check_output(["sh", "-c", f'{choose}; echo "$TOKEN"'], text=True).strip()
    create, vote, write, listing = (line.replace("$TOKEN", token) for line in lines)
    watch = f".venv/bin/python examples/programs/watch.py poll {token} votes"
    assert "create-db success" in run(create, node)
    with Background(here(watch, node)) as watcher:
        assert watcher.line() == "value <Empty>\n"
        assert run(vote, node) == "empty;empty;value 1\n"
        assert watcher.line() == "changed votes 1\n"
        assert run(write, node) == ""
        assert watcher.line() == "changed votes 41\n"
    assert run(listing, node) == "votes\t41\n"
    assert "`empty;empty;value 1`" in section(CLIENTS, "Create a database")


def test_an_example_says_why_it_was_refused(node: Process) -> None:
    done = subprocess.run(
        here(".venv/bin/python examples/programs/watch.py poll wrong key", node),
        cwd=ROOT,
        env=clean_environment(),
        capture_output=True,
        text=True,
        timeout=LIMIT,
    )
    assert "the node refused: " in done.stderr
    assert "Traceback" not in done.stderr


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    playwright = pytest.importorskip("playwright.sync_api")
    if CHROMIUM is None:
        pytest.skip("no chromium is installed")
    options = ["--headless", "--no-sandbox", "--disable-gpu", "--disable-background-networking"]
    with playwright.sync_playwright() as started:
        browser = started.chromium.launch(executable_path=CHROMIUM, args=options)
        yield browser
        browser.close()


TYPED = [
    "",
    " ",
    " a  b ",
    "hello; remove other",
    "a\nb\r\n",
    "<Empty>",
    "100 %",
    "é 👩‍👧",
    "*'()!~",
]


@pytest.mark.browser
def test_the_documented_escaping_stores_user_input_unchanged(node: Process, browser: Any) -> None:
    """Run the two lines of JavaScript from docs/guide/nundb-clients.md in a browser."""
    node.admin("create-db typed t")
    to_write, to_read = block(CLIENTS, "js", "Escape user input").splitlines()
    page = browser.new_page()
    # Do not open the console, because its Content Security Policy allows no other port.
    page.goto(f"http://127.0.0.1:{node.address('HTTP')[1]}/nuntwist.d.ts")
    script = f"""([address, text]) => new Promise((done, fail) => {{
      const ws = new WebSocket(address), said = [];
      ws.onerror = ws.onclose = fail;
      ws.onopen = () => {{
        ws.send("use-db typed t"); ws.send("set other 1");
        {to_write}
        ws.send("get note"); ws.send("get other");
      }};
      ws.onmessage = ({{data}}) => {{
        said.push(data);
        if (said.length < 7) return;
        const value = said[3].slice("value ".length, -1);
        {to_read}
        done([text, said[5]]);
      }};
    }})"""
    address = f"ws://127.0.0.1:{node.address('WebSocket')[1]}"
    for typed in TYPED:
        assert page.evaluate(script, [address, typed]) == [typed, "value 1\n"]
