"""Follows the README from top to bottom: its commands run unchanged, on the default ports."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.browsers.browser import SECONDS, browser, expect, pytestmark
from tests.support.documents import ROOT, blocks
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
def test_every_step_of_the_readme_works(browser: Any, tmp_path: Path) -> None:
    make, create, change, start_tac, change_badly, start_application = blocks(README, "sh")
    plugin, tac, query = blocks(README, "python")
    set_and_watch, search = blocks(README, "js")
    (rule,) = blocks(README, "toml")
    make_run, _make_test = make.splitlines()
    init, dev = start_application.splitlines()
    (tmp_path / ".venv").symlink_to(sys.prefix)
    page = browser.new_page()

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

    run(tmp_path, init)
    for name, addition in (("functions.py", query), ("rules.toml", rule)):
        with (tmp_path / "notes" / name).open("a") as file:
            file.write(addition)
    with running(tmp_path, f"{ACTIVATE}exec {dev}", URL):
        page.goto(URL)
        with logs(page, '["Hello"]'):
            paste(page, search)
        expect(page.locator("li")).to_have_text(["Hello"])
