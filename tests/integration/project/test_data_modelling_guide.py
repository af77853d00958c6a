"""Follows the guide to data modelling in a browser."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.browsers.browser import browser, pytestmark
from tests.support.documents import ROOT, blocks
from tests.support.processes.terminals import ACTIVATE, run, running

__all__ = ["browser", "pytestmark"]

GUIDE = ROOT / "docs/guide/data-modelling.md"
URL = "http://127.0.0.1:3013"


@pytest.mark.usefixtures("default_ports")
def test_the_browser_logs_what_the_guide_shows(browser: Any, tmp_path: Path) -> None:
    init, dev = blocks(GUIDE, "sh")[0].splitlines()
    (tmp_path / ".venv").symlink_to(sys.prefix)
    run(tmp_path, init)
    (tmp_path / "expenses/rules.toml").write_text(blocks(GUIDE, "toml")[0])
    (tmp_path / "expenses/functions.py").write_text(blocks(GUIDE, "python")[0])
    pasted = "".join(blocks(GUIDE, "js"))
    script = f"""async () => {{
      const lines = [];
      const console = {{ log: (...words) => lines.push(words.join(" ")) }};
      {pasted}
      return lines;
    }}"""
    with running(tmp_path, f"{ACTIVATE}exec {dev}", URL):
        page = browser.new_page()
        page.goto(URL)
        assert page.evaluate(script) == "".join(blocks(GUIDE, "text")).splitlines()
