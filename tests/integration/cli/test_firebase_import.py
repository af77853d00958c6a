"""``nun-db import --firebase`` with rules, run in this process against a real node."""

import json
from pathlib import Path

import pytest

from nuntwist.cli import main
from nuntwist.client import Admin, connect
from tests.support.memory_nodes.fake_node import Outcome, is_refused
from tests.support.processes.command_line import url
from tests.support.processes.harness import PASSWORD, USER, Process, wait_until

RULES = """
[keys."rooms/{room}"]
list = "anyone"
counts = { messages = "rooms/{room}/log/*" }

[keys."rooms/{room}/log/{id}"]
list = "anyone"
schema = { type = "string" }
"""


def test_an_import_splits_and_validates_values_by_the_rules_and_keeps_the_rules(
    shared: Process, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    export, rules = tmp_path / "export.json", tmp_path / "rules.toml"
    rules.write_text(RULES)

    def run(rooms: object, *words: str) -> Outcome:
        export.write_text(json.dumps({"rooms": rooms}))
        node = ("--host", url(shared), "--user", USER, "--pwd", PASSWORD)
        status = main([*node, "import", "--db", "chat", "--firebase", str(export), *words])
        return Outcome(status, *capfd.readouterr())

    def stored() -> dict[str, object]:
        with connect(url(shared), "chat", token="t") as db:
            return dict(db.query("rooms/*"))

    first = {"a": {"name": "A", "log": [None, "42"]}}
    assert run(first, "--token", "t", "--rules", str(rules)).status == 0
    expected = {"rooms/a": {"name": "A", "messages": 1}, "rooms/a/log/1": "42"}
    wait_until(lambda: stored() == expected, "the count")

    is_refused(run(first, "--token", "t"), "exists: give --force or --merge")
    is_refused(run(first, "--merge", "--rules", str(rules)), "--rules cannot be used to merge")
    refused = run({"b": {"log": ["good", 1]}}, "--merge")
    assert (refused.status, stored()) == (1, expected)
    assert refused.err.startswith("/rooms/b/log/1: the value breaks the rules")

    assert run({"b": {"log": ["merged"]}}, "--merge").status == 0
    assert stored() == {**expected, "rooms/b/log/0": "merged"}
    assert run({"c": {"log": ["forced"]}}, "--force", "--token", "t").status == 0
    assert stored() == {"rooms/c/log/0": "forced"}
    assert Admin(url(shared), USER, PASSWORD).get_rules("chat") == RULES
