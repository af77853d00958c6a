"""Each kind of node starts and stops in the order of one table."""

import re
from pathlib import Path

import pytest

from tests.support.documents import ROOT
from tests.support.processes.programs import python

ALL = {"embedded", "twistd", "serve", "instance", "worker", "restore"}
WITH_APP = ALL - {"restore"}
SERVED = {"serve", "instance"}
PROGRAMS = SERVED | {"twistd"}
OWN_PROCESS = PROGRAMS | {"worker"}
DEPLOYING = {"embedded", "twistd", "serve"}
STEPS = {
    "set_aside_lost_writes": {"instance"},
    "tune_heap": OWN_PROCESS,
    "end_forks_with_their_parent": OWN_PROCESS,
    "warn_of_env_file": WITH_APP - {"worker"},
    "find_plugins": ALL,
    "DiskFiles.lock": ALL,
    "load_app": WITH_APP,
    "Node.__init__": ALL,
    "ApplicationLayer.__init__": WITH_APP,
    "Node.restrict_to_restore": {"restore"},
    "load_data": ALL,
    "open_engine": {"instance"},
    "ClientPorts.listen": ALL,
    "Deployment.begin": DEPLOYING,
    "FatalCalls.open": OWN_PROCESS,
    "record_accepted_losses": {"instance"},
    "FastLoop.install": OWN_PROCESS,
    "TimeLimit.start": OWN_PROCESS,
    "Core.start": ALL,
    # The reactor runs.
    "SIGHUP": PROGRAMS,
    "AppSupervisor.start_spawning": OWN_PROCESS,
    "application_is_ready": OWN_PROCESS,
    "accounts_are_ready": SERVED,
    "compare_history": {"worker"},
    "Deployment.finish": DEPLOYING,
    "warn_of_other_rules": WITH_APP - {"worker"},
    "notify_parent": PROGRAMS,
    "ready": ALL - {"worker"},
    "READY=1": PROGRAMS,
    # The stop begins.
    "STOPPING=1": PROGRAMS,
    "AppSupervisor.stop_spawning": OWN_PROCESS,
    "Core.finish": ALL,
    "ClientPorts.disconnect_clients": ALL,
    "AccountsService.stopService": SERVED,
    "Core.stop": ALL,
    "AppSupervisor.stop": OWN_PROCESS,
    "Snapshotter.take_last": ALL - {"worker"},
    "TimeLimit.stop": OWN_PROCESS,
    "FatalCalls.close": OWN_PROCESS,
    "DiskFiles.unlock": ALL,
}
"""Each step, which is a function or a notification, with the kinds of node that take it."""
FUNCTIONS = """
from nuntwist.app import App

app = App()

@app.route("/hello")
def hello(db, request) -> str:
    return "hello"
"""
SETTINGS = {
    "NUN_APP": "app",
    "NUN_DBS_DIR": "data",
    "NUN_USER": "admin",
    "NUN_PWD": "a-long-password-for-tests",
    "NUN_HTTP_ADDR": "127.0.0.1:0",
    "NUN_TCP_ADDR": "off",
    "NUN_WS_ADDR": "off",
    "NUN_ELECTION_TIMEOUT": "200",
    "NUN_DEPLOY_RULES": "single-node",
    "ACCOUNTS_ORIGIN": "https://example.com",
    "ACCOUNTS_SIGN_UP": "open",
    "ACCOUNTS_MAIL": "smtp://127.0.0.1",
    "PYTHONPATH": str(ROOT),
}


def documented_parts(kind: str) -> list[str]:
    table = (ROOT / "docs/architecture.md").read_text().partition("| kind | list | parts |")[2]
    rows = (line.split(" | ") for line in re.sub(r"\]\(.*?\)", "", table).splitlines())
    return next(re.findall(r"`(\w+)`", row[2]) for row in rows if kind in row[0])


@pytest.mark.smoke
@pytest.mark.parametrize("kind", sorted(ALL))
def test_a_node_takes_its_steps_in_order(kind: str, tmp_path: Path) -> None:
    (tmp_path / "app/public").mkdir(parents=True)
    (tmp_path / "app/functions.py").write_text(FUNCTIONS)
    (tmp_path / "app/rules.toml").write_text("[auth.accounts]")
    program = str(Path(__file__).with_name("recorded_node.py"))
    taken, parts = python(tmp_path, program, kind, *STEPS, **SETTINGS).splitlines()
    assert parts == str(documented_parts(kind))
    assert taken.split() == [step for step, kinds in STEPS.items() if kind in kinds]
