"""Runs the client calls and the data import of docs/guide/firebase.md, with its access rules."""

import json
import re
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path
from typing import Any

import pytest

from nuntwist.client import connect
from nuntwist.model.access.tokens.user_ids import escaped
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.documents import ROOT, block, blocks
from tests.support.memory_nodes.providers import jwk, token
from tests.support.processes.harness import PASSWORD, USER, Process, clean_environment
from tests.support.processes.wire import create_with_rules

GUIDE = ROOT / "docs/guide/firebase.md"
ISSUER = "https://securetoken.google.com/PROJECT"


@pytest.fixture
def node(browser: Any, tmp_path: Path) -> Iterator[Process]:
    """Start a node and a local server for Firebase's public keys, and write the guide's rules."""
    (tmp_path / "keys").write_text(json.dumps({"keys": [jwk("a")]}))
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path)
    with HTTPServer(("127.0.0.1", 0), handler) as server, Process(tmp_path / "node") as node:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        rules = "\n".join(blocks(GUIDE, "toml"))
        keys = f'jwks_uri = "http://127.0.0.1:{server.server_port}/keys"'
        (tmp_path / "rules.toml").write_text(re.sub(r'jwks_uri = "+[^"]+"+', keys, rules))
        yield node
        server.shutdown()


def token_of(uid: str) -> str:
    return token(iss=ISSUER, aud="PROJECT", sub=uid, exp=time.time() + 3600)


def test_the_calls_print_what_their_comments_say(
    browser: Any, node: Process, tmp_path: Path
) -> None:
    create_with_rules(node, "app", (tmp_path / "rules.toml").read_text())
    id_token = token_of("Xy9")
    script = f"""window.printed = []; document.body.textContent = "";
        console.log = (value) => {{ printed.push(value); console.info(JSON.stringify(value)); }};
        const auth = {{ currentUser: {{ uid: "Xy9", getIdToken: async () => "{id_token}" }} }};"""
    expected = []
    for example in blocks(GUIDE, "js"):
        expected += [json.loads(text) for text in re.findall(r"// → (.*)", example)]
        script += f"{example} while (printed.length < {len(expected)}) "
        script += "await new Promise(requestAnimationFrame);\n"
    script += "window.db = db; document.title = 'done';"
    with browser.new_context() as context:
        page = context.new_page()
        page.on("pageerror", lambda error: print("page error:", error))
        page.on("console", lambda message: print("console:", message.text))
        page.goto(f"http://127.0.0.1:{node.address('HTTP')[1]}/nuntwist.d.ts")
        page.add_script_tag(content=script, type="module")
        expect(page).to_have_title("done")
        assert page.evaluate("printed") == expected
        (encoding,) = re.findall(r"`(name\.replace.*)`", GUIDE.read_text())
        name = "new york\u00a0100% c++ *{é}\\/"
        assert page.evaluate(f"(name) => {encoding}", name) == escaped(name)
        page.evaluate("db.signOut()")
        expect(page.locator("body")).to_have_attribute("data-user", re.compile("^anon:"))
        expect(page.locator("body")).to_have_attribute("data-status", "online")


def test_users_keep_their_data_through_the_import(node: Process, tmp_path: Path) -> None:
    pushed = "-OaB3xQm7TfZ1kLp9sWd"
    export = {
        "users": {"Xy9": {"name": "Ann"}},
        "rooms": {"lobby": {"admin": "Xy9"}},
        "members": {"lobby": {"Xy9": True}},
        "messages": {"lobby": {pushed: {"text": "Old", "author": "Xy9", "at": 1_700_000_000_000}}},
        "visits": 7,
        "seats": [None, "Xy9"],
        "online": {"Xy9": True},
    }
    (tmp_path / "export.json").write_text(json.dumps(export))
    create_with_rules(node, "app", (tmp_path / "rules.toml").read_text())
    program = block(GUIDE, "python", "Import the data")
    commands = block(GUIDE, "sh", "Import the data")
    (tmp_path / "rename.py").write_text(program)
    url = f"http://127.0.0.1:{node.address('HTTP')[1]}"
    commands = commands.replace("python3", sys.executable)
    subprocess.run(
        ["sh", "-ec", commands.replace("nun-db", f"{sys.executable} -m nuntwist.cli")],
        cwd=tmp_path,
        env=clean_environment(NUN_URL=url, NUN_USER=USER, NUN_PWD=PASSWORD),
        check=True,
        timeout=120,
    )
    with connect(url, "app", token=token_of("Xy9")) as ann:
        assert ann.get(f"users/{ann.user}") == {"name": "Ann"}
        assert (ann.get("seats/1"), ann.increment("visits")) == (ann.user, 8)
        assert ann.count("online/*") == 0
        ann.add("messages/lobby/", {"text": "New"})
        old, new = ann.query("messages/lobby/*").values()
        assert old == {"text": "Old", "author": ann.user, "at": 1_700_000_000_000}
        assert new["text"] == "New"
