"""Runs rights.test.mjs: the JavaScript client gains and loses rights on a real node."""

import os
import subprocess
from pathlib import Path

import pytest

from nuntwist.client import Admin
from tests.support.node_js import node_js
from tests.support.processes.harness import PASSWORD, ROOT, USER, Process
from tests.support.upgrades.release import previous_release as previous_release  # a fixture

RULES = """
[auth]
anonymous = "600/hour"
[keys."members/{room}/{user}"]
write = "{user}"
[keys."messages/{room}/{id}"]
list = "exists members/{room}/{me}"
[keys."rows/{id}"]
read = "anyone"
[keys."notes/{id}"]
list = "anyone"
write = "anyone"
rate = "1000/second"
"""


@pytest.mark.parametrize("release", ["current", "previous"])
def test_watches_follow_the_rights_of_their_user(
    tmp_path: Path, release: str, request: pytest.FixtureRequest
) -> None:
    code = ROOT if release == "current" else request.getfixturevalue("previous_release")
    script = Path(__file__).with_name("rights.test.mjs")
    with Process(tmp_path / "node", variables={"PYTHONPATH": str(code)}) as node:
        node.create("rooms", "rooms-token")
        host, port = node.address("HTTP")
        url = f"http://{host}:{port}"
        Admin(url, USER, PASSWORD).set_rules("rooms", RULES)
        done = subprocess.run(
            [node_js(), "--test", str(script)],
            env=os.environ | {"NUNTWIST_URL": url},
            capture_output=True,
            text=True,
            timeout=120,
        )
        assert done.returncode == 0, done.stdout
