"""A running replica set of the previous release is upgraded node by node, and loses nothing.
Nodes can also go back to that release.

The previous release comes from the history of the repository. JavaScript clients and Python clients
of the nodes' first release write, call a function and watch during the whole change.
"""

import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

from nuntwist.client import Admin, NuntwistError, connect
from tests.support.processes.command_line import CREDENTIALS, fetch, nun_db, url
from tests.support.processes.harness import (
    LIMIT,
    PASSWORD,
    ROOT,
    USER,
    Process,
    no_trace_of_trouble,
    wait_until,
)
from tests.support.processes.replica_set import Nodes
from tests.support.upgrades.release import previous_release as previous_release  # a fixture
from tests.support.upgrades.release import rolling_changes
from tests.support.upgrades.workload import FUNCTIONS, Workload

EMPTY_APP = "from nuntwist.app import App\napp = App()\n"
RULES = """
[keys."notes/{id}"]
read = "anyone"
list = "anyone"
where = [["tags[]"]]
"""
"""The primary accepts an array in ``where`` only if every node reports that it can read it."""


def restart_with(node: Process, release: Path) -> None:
    """Restart a node with the code in a folder, and wait until it is ready."""
    assert node.stop() == 0
    no_trace_of_trouble(node.log)
    node.variables["PYTHONPATH"] = str(release)
    node.start()
    wait_until(lambda: fetch(node, "/readyz")[0] == 200, "the restarted node")


@pytest.mark.sample(1)
@pytest.mark.skipif(shutil.which("node") is None, reason="Node.js is not installed")
@rolling_changes
def test_a_change_of_the_release_node_by_node_loses_no_write_call_or_job(
    tmp_path: Path, previous_release: Path, primary_turn: int, is_downgrade: bool
) -> None:
    before, after = (ROOT, previous_release) if is_downgrade else (previous_release, ROOT)
    application = tmp_path / "app"
    (application / "public").mkdir(parents=True)
    (application / "rules.toml").write_text("")
    (application / "functions.py").write_text(EMPTY_APP + FUNCTIONS)
    with ExitStack() as stack:
        nodes = stack.enter_context(Nodes(tmp_path, direct=True, PYTHONPATH=str(before)))
        urls = nodes.keep_http_ports()
        for node in nodes.processes:
            node.options = ("--app", str(application))
        first_primary = nodes.processes[nodes.form()]
        first_primary.create("app")
        nodes.wait_until_equal()
        workload = Workload(stack, before, urls, Admin(urls[0], USER, PASSWORD))

        sequence = [node for node in nodes.processes if node is not first_primary]
        sequence.insert(primary_turn, first_primary)
        for node in sequence:
            restart_with(node, after)
            workload.wait_for_writes()
        workload.finish(after)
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


def test_the_previous_release_reads_the_snapshots_the_log_and_the_backup_of_a_node(
    tmp_path: Path, previous_release: Path
) -> None:
    backup = tmp_path / "backup.nun"
    notes = {"notes/saved": {"tags": ["red"]}, "notes/logged": {"tags": ["blue"]}}
    with Process(tmp_path / "node") as node:
        node.create("app")
        Admin(url(node), USER, PASSWORD).set_rules("app", RULES)
        with connect(url(node), "app", token="tok", timeout=LIMIT) as db:
            db.set("notes/saved", notes["notes/saved"])
        # A clean stop takes snapshots. The node is killed at the end, so the rest stays in the log.
        restart_with(node, ROOT)
        with connect(url(node), "app", token="tok", timeout=LIMIT) as db:
            db.set("notes/logged", notes["notes/logged"], ttl_ms=3_600_000)
        made = nun_db(*CREDENTIALS, "--host", url(node), "backup", str(backup))
        assert made.returncode == 0, made.stderr

    old_code = {"PYTHONPATH": str(previous_release)}
    with (
        Process(node.directory, variables=old_code) as downgraded,
        Process(tmp_path / "empty", variables=old_code) as restored,
    ):
        loaded = nun_db(*CREDENTIALS, "--host", url(restored), "restore", str(backup))
        assert loaded.returncode == 0, loaded.stderr
        for old_node in (downgraded, restored):
            with connect(url(old_node), "app", timeout=LIMIT) as visitor:
                assert visitor.query("notes/*") == notes
            no_trace_of_trouble(old_node.log)
