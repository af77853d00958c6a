"""A running replica set of the previous release is upgraded node by node, and loses nothing.

The previous release comes from the history of the repository. Its JavaScript client and its Python
client write, call a function and watch during the whole upgrade.
"""

from __future__ import annotations

import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

from nuntwist.client import Admin, NuntwistError, connect
from tests.support.processes.command_line import fetch, url
from tests.support.processes.harness import (
    LIMIT,
    PASSWORD,
    USER,
    Process,
    no_trace_of_trouble,
    wait_until,
)
from tests.support.processes.replica_set import Nodes
from tests.support.upgrades.release import previous_release as previous_release  # a fixture
from tests.support.upgrades.workload import FUNCTIONS, Workload

EMPTY_APP = "from nuntwist.app import App\napp = App()\n"
RULES = """
[keys."notes/{id}"]
read = "anyone"
list = "anyone"
where = [["tags[]"]]
"""
"""The primary accepts an array in ``where`` only if every node reports that it can read it."""


def upgrade(node: Process) -> None:
    """Restart a node with the code of this checkout, and wait until it is ready."""
    assert node.stop() == 0
    no_trace_of_trouble(node.log)
    del node.variables["PYTHONPATH"]
    node.start()
    wait_until(lambda: fetch(node, "/readyz")[0] == 200, "the upgraded node")


@pytest.mark.skipif(shutil.which("node") is None, reason="Node.js is not installed")
@pytest.mark.parametrize("primary_turn", [0, 2], ids=["primary first", "primary last"])
def test_an_upgrade_node_by_node_loses_no_write_call_or_job(
    tmp_path: Path, previous_release: Path, primary_turn: int
) -> None:
    application = tmp_path / "app"
    (application / "public").mkdir(parents=True)
    (application / "rules.toml").write_text("")
    (application / "functions.py").write_text(EMPTY_APP + FUNCTIONS)
    with ExitStack() as stack:
        nodes = stack.enter_context(Nodes(tmp_path, direct=True, PYTHONPATH=str(previous_release)))
        urls = nodes.keep_http_ports()
        for node in nodes.processes:
            node.options = ("--app", str(application))
        first_primary = nodes.processes[nodes.form()]
        first_primary.create("app")
        nodes.wait_until_equal()
        workload = Workload(stack, previous_release, urls, Admin(urls[0], USER, PASSWORD))

        sequence = [node for node in nodes.processes if node is not first_primary]
        sequence.insert(primary_turn, first_primary)
        for node in sequence:
            upgrade(node)
            workload.wait_for_writes()
        workload.finish()
        for node in nodes.processes:
            no_trace_of_trouble(node.log)


def test_a_node_of_the_previous_release_joins_and_enforces_the_rules_of_a_new_primary(
    tmp_path: Path, previous_release: Path
) -> None:
    with Nodes(tmp_path, direct=True) as nodes:
        nodes.start(0, 1)
        nodes.wait_until_formed()
        old_node = nodes.processes[2]
        old_node.variables["PYTHONPATH"] = str(previous_release)
        nodes.start(2)
        nodes.wait_until_formed()
        primary = nodes.processes[nodes.primary()]
        primary.create("app")
        admin = Admin(url(primary), USER, PASSWORD)
        admin.set_rules("app", RULES)
        nodes.wait_until_equal()
        note = {"tags": ["red"]}
        with connect(url(old_node), "app", token="tok", timeout=LIMIT) as db:
            db.set("notes/1", note)
        nodes.wait_until_equal()
        with connect(url(old_node), "app", timeout=LIMIT) as visitor:
            assert visitor.get("notes/1") == note
            with pytest.raises(NuntwistError) as caught:
                visitor.get("secret")
            assert caught.value.kind == "forbidden"
        no_trace_of_trouble(old_node.log)
