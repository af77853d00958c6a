"""Follows the guide to data modelling in a browser."""

import sys
from pathlib import Path
from typing import Any

import pytest

from nuntwist.client.testing import TemporaryNode
from tests.support.browsers.browser import browser, pytestmark
from tests.support.documents import ROOT, block, blocks
from tests.support.processes.terminals import ACTIVATE, run, running

__all__ = ["browser", "pytestmark"]

GUIDE = ROOT / "docs/guide/data-modelling.md"
URL = "http://127.0.0.1:3013"


@pytest.mark.usefixtures("default_ports")
def test_the_browser_logs_what_the_guide_shows(browser: Any, tmp_path: Path) -> None:
    init, dev = block(GUIDE, "sh", "Model your data").splitlines()
    (tmp_path / ".venv").symlink_to(sys.prefix)
    run(tmp_path, init)
    (tmp_path / "expenses/rules.toml").write_text(block(GUIDE, "toml", "Store relations as keys"))
    (tmp_path / "expenses/functions.py").write_text(block(GUIDE, "python", "Make a name unique"))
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


def test_the_cascading_removal_exceeds_the_limit_of_a_transaction(tmp_path: Path) -> None:
    (tmp_path / "rules.toml").write_text("\n".join(blocks(GUIDE, "toml")))
    creation = block(GUIDE, "python", "Make a name unique")
    removal = block(GUIDE, "python", "Remove a record with its children")
    (tmp_path / "functions.py").write_text(creation + removal.replace("app = App()", ""))
    (tmp_path / "node").mkdir()
    node = TemporaryNode(tmp_path / "node", tmp_path)
    try:
        with node.database("app") as db:
            db.set_rules(tmp_path / "rules.toml")
            founder = db.visitor()
            founder.call("create_group", {"name": "trip"})
            expense = {"text": "Tea", "cents": 1, "day": "2026-05-01"}
            db.set_many({f"expenses/trip/{number}": expense for number in range(2_500)})
            founder.call("remove_group", {"group": "trip"})
            db.run_jobs()
            assert db.count("*") == 0
    finally:
        node.stop()
