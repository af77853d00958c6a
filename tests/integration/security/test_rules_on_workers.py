"""A real worker process enforces the access rules: ``require`` conditions, token claims and
bans."""

import json
import socket
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from tests.support.inputs.jwts import encode_jwt
from tests.support.processes.command_line import CREDENTIALS, nun_db, url
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import Frames, no_trace_of_trouble
from tests.support.processes.launcher import LIMIT
from tests.support.processes.workers import paused, worker_of

SECRET = "a-secret-of-more-than-thirty-two-bytes"
RULES = """
[auth]
claims = ["name"]
banned = "exists bans/{me}"

[keys."posts/{id}"]
write = "signed-in"
require = ["new.by == claims.name"]
"""


def test_a_worker_enforces_claims_and_bans_over_websocket_and_rest(
    start: Start, tmp_path: Path
) -> None:
    node = start(variables={"NUN_WORKERS": "2"})
    worker_of(node)
    node.create("d")
    node.admin("use-db d tok", f"set-signing-keys keep {SECRET}")
    (path := tmp_path / "rules.toml").write_text(RULES)
    ended = nun_db("--host", url(node), *CREDENTIALS, "rules", "set", "-d", "d", str(path))
    assert ended.returncode == 0, ended
    token = encode_jwt({"db": "d", "sub": "ann", "name": "Ann", "exp": time.time() + 600}, SECRET)
    rest = HTTPConnection(*node.address("HTTP"), timeout=LIMIT)
    with paused(node.pid):
        page = Frames(socket.create_connection(node.address("HTTP"), LIMIT), "/v1/ws")
        rest.request("GET", "/v1/openapi.json")
        rest.getresponse().read()

    def call(method: str, **params: Any) -> Any:
        page.send(json.dumps({"id": 1, "method": method, "params": params}))
        reply = json.loads(page.next()[1])
        return reply[0] if isinstance(reply, list) else reply

    def write(by: str) -> tuple[bool, int]:
        """Write over both transports. Return the WebSocket write's success, and the REST status."""
        reply = call("set", key="posts/1", value={"by": by})
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        rest.request("PUT", "/v1/db/d/keys/posts/1", json.dumps({"by": by}), headers)
        response = rest.getresponse()
        assert "claims.name" not in f"{reply} {response.read()!r}"
        return "result" in reply, response.status

    with page, closing(rest):
        assert call("login", database="d", token=token)["result"]["user"] == "signed:ann"
        assert write("Ann") == (True, 200)
        assert write("Bob") == (False, 403)
        node.admin("use-db d tok", "set bans/signed:ann 1")
        assert write("Ann") == (False, 403)
        node.admin("use-db d tok", "remove bans/signed:ann")
        assert write("Ann") == (True, 200)
    no_trace_of_trouble(node.log)
