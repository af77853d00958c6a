"""Runs session_states.test.mjs: every call of the JavaScript client in every state of a session."""

import os
import subprocess
from pathlib import Path

from nuntwist.client import Admin
from tests.support.node_js import node_js
from tests.support.processes.harness import PASSWORD, USER, Process

PLUGINS = (
    "from nuntwist.server import service;"
    "from tests.support.memory_nodes.plugins import Commands;"
    "from tests.support.memory_nodes.session_app import session_app;"
    "service.find_plugins = lambda names: [Commands(), session_app('d')]"
)
RULES = """
auth.anonymous = "600/hour"
keys."photos/{id}".file = {}
"""


def test_each_call_works_in_each_state(tmp_path: Path) -> None:
    script = Path(__file__).with_name("session_states.test.mjs")
    with Process(tmp_path / "node", setup=PLUGINS, variables={"NUN_DURABILITY": "os"}) as node:
        node.create("d", "d-token")
        url = "http://{}:{}".format(*node.address("HTTP"))
        Admin(url, USER, PASSWORD).set_rules("d", RULES)
        done = subprocess.run(
            [node_js(), "--test", str(script)],
            env=os.environ | {"NUNTWIST_URL": url},
            capture_output=True,
            text=True,
            timeout=120,
        )
        assert done.returncode == 0, done.stdout
