"""Runs the scripts in this folder, which test the JavaScript client in Node.js with real nodes."""

import os
import shutil
import subprocess
from pathlib import Path
from subprocess import PIPE
from typing import Any

import pytest

from nuntwist.client import Admin
from tests.support.memory_nodes.rules import BOARDS, CHAT
from tests.support.node_js import INTERNAL_ERRORS, node_js
from tests.support.processes.harness import PASSWORD, USER, Process
from tests.support.processes.replica_set import Nodes

NODE = shutil.which("node")
SECRET = "a-secret-of-signed-tokens-0123456789"
NESTED = """
[keys."posts/{id}"]
list = "anyone"
write = "anyone"
owner = "author.uid"
created = "meta.at"
counts = { "meta.likes" = "votes/{id}/*" }
order_by = ["meta.at"]
[keys."drafts/{id}"]
updated = "edited"
"""


@pytest.fixture(autouse=True)
def needs_node() -> None:
    node_js()


@pytest.mark.parametrize(
    "script",
    ["module.test.mjs", "random_pages.test.mjs", "live_queries.test.mjs", "hosts.test.mjs"],
)
def test_each_javascript_test_script_passes_against_a_real_node(
    tmp_path: Path, script: str
) -> None:
    plugins = (
        "from nuntwist.server import service;"
        "from tests.support.memory_nodes.plugins import Commands;"
        "from tests.support.memory_nodes.routes import user_app;"
        " service.find_plugins = lambda names: [Commands(), user_app()]"
    )
    with Process(tmp_path / "node", setup=plugins) as node:
        node.create("board", "board-token")
        node.create("limited", "limited-token")
        node.admin("use-db limited limited-token", "set-permissions all rwix shown/*")
        node.create("signed", "signed-token")
        node.admin("use-db signed signed-token", f"set-signing-keys keep {SECRET}")
        node.create("site", "site-token")
        node.admin("use-db site site-token", f"set-signing-keys keep {SECRET}")
        host, port = node.address("HTTP")
        rules = f'{BOARDS}[keys."bans/{{user}}"]\nwrite = "role moderator"'
        Admin(f"http://{host}:{port}", USER, PASSWORD).set_rules("site", rules)
        node.create("chat", "chat-token")
        Admin(f"http://{host}:{port}", USER, PASSWORD).set_rules("chat", CHAT + NESTED)
        done = subprocess.run(
            [NODE, "--import", INTERNAL_ERRORS, "--test", str(Path(__file__).with_name(script))],
            env=os.environ | {"NUNTWIST_URL": f"http://{host}:{port}/", "NUNTWIST_SECRET": SECRET},
            capture_output=True,
            text=True,
            timeout=120,
        )
        assert done.returncode == 0, done.stdout


@pytest.mark.campaign
def test_two_hundred_clients_survive_a_killed_primary_and_a_rolling_restart(tmp_path: Path) -> None:
    """No write fails, is lost or runs twice, and each client ends with the final state."""
    with Nodes(tmp_path, NUN_WRITE_CONCERN="majority") as nodes:
        urls = nodes.keep_http_ports()
        primary = nodes.form()
        nodes.admin(primary, "create-db board board-token").close()
        nodes.wait_until_equal()
        command = [str(NODE), str(Path(__file__).with_name("crowd.mjs")), *urls]
        crowd: Any = subprocess.Popen(command, stdin=PIPE, stdout=PIPE, bufsize=0)

        def all_write() -> None:
            crowd.stdin.write(b"written\n")
            assert crowd.stdout.readline() == b"written\n"

        try:
            all_write()
            nodes.kill(nodes.primary())
            all_write()
            for process in nodes.processes:
                nodes.mend()
                process.stop()
                all_write()
            crowd.communicate(timeout=120)
            assert crowd.returncode == 0
        finally:
            crowd.kill()
