"""Follows the README as its reader does. Only the ports of the replica set are changed."""

import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.support.browsers.browser import SECONDS, browser, expect, pytestmark
from tests.support.documents import ROOT, block, blocks
from tests.support.processes.harness import wait_until
from tests.support.processes.launcher import LIMIT, clean_environment
from tests.support.processes.ports import free_ports
from tests.support.processes.terminals import ACTIVATE, run, running

__all__ = ["browser", "pytestmark"]

README = ROOT / "README.md"
URL = "http://127.0.0.1:3013"
MAKEFILE = shlex.quote(str(ROOT / "Makefile"))
MAKE = f'make() {{ exec make -f {MAKEFILE} -o .venv/.run-installed "$@"; }}\n'
"""Lets make run in the test's folder, and keeps it from installing the project again."""


def paste(page: Any, code: str) -> None:
    """Run code as the browser's console does."""
    page.evaluate(f"async () => {{ {code} }}")


def logs(page: Any, text: str) -> Any:
    """Return a context that waits until the page logs a text, which the README must quote."""
    assert f"`{text}`" in README.read_text()
    return page.expect_console_message(lambda message: message.text == text, timeout=SECONDS * 1000)


@pytest.mark.usefixtures("default_ports")
def test_the_steps_with_one_node_work(browser: Any, tmp_path: Path) -> None:
    make = block(README, "sh", "nuntwist")
    create, change = blocks(README, "sh", "Set and watch from a browser")
    set_and_watch = block(README, "js", "Set and watch from a browser")
    plugin, tac = blocks(README, "python", "Run it from a .tac file, with a plugin")
    start_tac, change_badly = blocks(README, "sh", "Run it from a .tac file, with a plugin")
    start_application = block(README, "sh", "Build an application")
    make_run, _make_test = make.splitlines()
    init, dev = start_application.splitlines()
    (tmp_path / ".venv").symlink_to(sys.prefix)
    page = browser.new_page()

    run(tmp_path, init)
    with (
        running(tmp_path, f"{ACTIVATE}exec {dev}", URL),
        browser.new_page() as first_page,
        browser.new_page() as other_page,
    ):
        first_page.goto(URL)
        other_page.goto(URL)
        other_page.get_by_role("textbox").fill("Hello")
        other_page.keyboard.press("Enter")
        expect(first_page.locator("li")).to_have_text(["Hello"])

    with running(tmp_path, MAKE + make_run, "is ready"):
        token = run(tmp_path, create).splitlines()[-1]
        page.on("dialog", lambda dialog: dialog.accept(token))
        page.goto(URL)
        with logs(page, "score 1"):
            paste(page, set_and_watch)
        with logs(page, "score 2"):
            run(tmp_path, change)

    (tmp_path / "scores.py").write_text(plugin)
    (tmp_path / "demo.tac").write_text(tac)
    with running(tmp_path, f"exec env {start_tac}", "is ready"):
        assert "A score is a whole number" in run(tmp_path, change_badly, status=1)
        with logs(page, "score 1"):
            run(tmp_path, "nun-db set -d demo score 1")


def test_the_watcher_goes_on_when_the_primary_is_killed(tmp_path: Path) -> None:
    start, kill, stop = blocks(README, "sh", "Run three nodes, and kill the primary")
    # The port 402$n becomes ${ports[21]} if n is 1, and so does the port 4021.
    start = re.sub(r"\b40([123](?:\$n|[123]))", r"${ports[\1]}", start)
    slots = [kind + node for kind in "123" for node in "123"]
    ports = dict(zip(slots, free_ports(9), strict=True))
    setup = "".join(f"ports[{slot}]={port}\n" for slot, port in ports.items())
    # A busy machine must cause neither a timeout nor an election.
    setup += f"shopt -s expand_aliases\nalias nun-db='nun-db --timeout {LIMIT}'\n"
    environment = clean_environment(NUN_ELECTION_TIMEOUT="4000")
    folder = tmp_path / "replicas"
    (tmp_path / ".venv").symlink_to(sys.prefix)
    output = tmp_path / "output"
    with output.open("w") as file:
        shell = subprocess.Popen(
            ["bash", "-e"],
            cwd=tmp_path,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=file,
            bufsize=0,
            start_new_session=True,
        )

    def enter(commands: str) -> None:
        assert shell.stdin is not None
        shell.stdin.write(commands.encode())

    def wait_for_output(text: str) -> None:
        # One block starts seven processes, one after the other.
        wait_until(lambda: text in output.read_text() or shell.poll(), text, 5 * LIMIT)
        assert text in output.read_text()

    def primary_count() -> int:
        return sum("this node is primary" in log.read_text() for log in folder.glob("*.log"))

    try:
        enter(setup + start)
        wait_for_output("score\t1")
        enter(kill)
        wait_for_output("score\t2")
        wait_until(lambda: primary_count() > 1, "another primary")
        enter(stop + "wait\nexit\n")
        assert shell.wait(LIMIT) == 0
        assert not folder.exists()
    finally:
        with suppress(OSError):
            os.killpg(shell.pid, signal.SIGKILL)
        shell.communicate()
        for pid_file in folder.glob("*.pid"):
            with suppress(OSError):
                os.kill(int(pid_file.read_text()), signal.SIGKILL)
