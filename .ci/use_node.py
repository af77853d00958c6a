"""Start a node without TLS and then with it, and use the features that rest on a dependency.

``lowest-versions`` runs this in a temporary directory, next to ``certificates.py`` of the tests.
"""

import asyncio
import re
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path
from urllib.request import Request, urlopen

import jwt
from certificates import Authority
from jwt.algorithms import HMACAlgorithm
from twisted.internet.task import react
from websockets.asyncio.client import connect as connect_websocket

from nuntwist.client import Admin, Invalid, connect
from nuntwist.client import twisted as twisted_client
from nuntwist.storage.snapshots.stores import s3

PASSWORD = "password-of-the-admin"
TOKEN = "token-of-the-database"
SIGNING_KEY = "0123456789abcdef" * 4
RULES = """
[keys."cards/{id}"]
list = "anyone"
write = "anyone"
schema.type = "object"
schema.required = ["votes"]
schema.properties.text = { type = "string", pattern = "^[a-z]+$" }
"""
AUTHORITY = Authority(Path("authority"))


@contextmanager
def node(endpoint: str) -> Iterator[dict[str, int]]:
    """Run a node, and yield its ports by protocol. It must stop cleanly."""
    log = Path("node.log")
    variables = {f"NUN_{name}_ADDR": endpoint for name in ("TCP", "WS", "HTTP")}
    variables |= {"NUN_USER": "admin", "NUN_PWD": PASSWORD}
    command = [Path(sys.executable).with_name("nun-db"), "start"]
    with log.open("w") as output:
        child = subprocess.Popen(command, env=variables, stdout=output, stderr=output)
    try:
        while "is ready" not in log.read_text():
            assert child.poll() is None, "the node did not start"
            time.sleep(0.05)
        ports = re.findall(r"listening for (\w+) on .*:(\d+)", log.read_text())
        yield {name: int(port) for name, port in ports}
    finally:
        child.terminate()
        child.wait()
    assert child.returncode == 0
    assert "Traceback" not in log.read_text()


def fill(url: str) -> None:
    admin = Admin(url, "admin", PASSWORD)
    admin.create_database("board", TOKEN)
    admin.set_rules("board", RULES)
    with connect(url, "board", user="admin", token=PASSWORD) as db:
        db.command(f"set-signing-keys keep {SIGNING_KEY}")
        db.set("answer", 42)
        for name, votes in {"a": 2, "b": 3, "c": 1}.items():
            db.set(f"cards/{name}", {"votes": votes})
        db.command("snapshot true")


def use_client(url: str, **options: str) -> None:
    claims = {"db": "board", "sub": "ann", "exp": int(time.time()) + 600}
    key = jwt.PyJWK(HMACAlgorithm.to_jwk(SIGNING_KEY, as_dict=True))
    with connect(url, "board", token=jwt.encode(claims, key), **options) as visitor:
        # Autobahn parses only the frames that are longer than 1 KiB after compression.
        visitor.set("cards/c", {"votes": 1, "text": "long", "numbers": list(range(1500))})
        try:
            visitor.set("cards/d", {"votes": 9, "text": "123"})
        except Invalid:
            pass
        else:
            raise AssertionError("the schema was not enforced")
    with connect(url, "board", token=TOKEN, **options) as db:
        best = db.query("cards/*", order_by="votes", reverse=True, limit=2)
        assert list(best) == ["cards/b", "cards/a"], best
        with db.watch("cards/*") as watch:
            assert len(next(watch)) == 3


def use_http(url: str, context: ssl.SSLContext | None) -> None:
    expected = {
        "/v1/db/board/keys/answer": b"42",
        "/metrics": b"# TYPE",
        "/nuntwist.js": b"export",
    }
    for path, text in expected.items():
        headers = {"Authorization": f"Bearer {TOKEN}"} if path.startswith("/v1") else {}
        with urlopen(Request(url + path, headers=headers), context=context) as response:
            assert text in response.read(), path


def use_text_protocol(ports: dict[str, int], context: ssl.SSLContext | None) -> None:
    connection = socket.create_connection(("127.0.0.1", ports["TCP"]), timeout=30)
    if context:
        connection = context.wrap_socket(connection, server_hostname="127.0.0.1")
    with connection, connection.makefile() as lines:
        connection.sendall(f"use-db board {TOKEN}\nget answer\n".encode())
        assert "value 42\n" in lines
    scheme = "wss" if context else "ws"
    asyncio.run(use_websocket(f"{scheme}://127.0.0.1:{ports['WebSocket']}", context))


async def use_websocket(url: str, context: ssl.SSLContext | None) -> None:
    """The blocking client of websockets reads and writes a TLS socket from two threads, which can
    hang its handshake (https://github.com/python-websockets/websockets/issues/1387)."""
    async with asyncio.timeout(30), connect_websocket(url, ssl=context) as websocket:
        await websocket.send(f"use-db board {TOKEN}")
        await websocket.send("get answer")
        while await websocket.recv() != "value 42\n":
            pass


async def use_twisted_client(url: str) -> None:
    """This client verifies the certificate with pyOpenSSL and service_identity, as nodes do."""
    db = await twisted_client.connect(url, "board", token=TOKEN, ca_file=str(AUTHORITY.file))
    assert await db.get("answer") == 42
    await db.close()


def load_clients_of_other_servers() -> None:
    put = s3.connect(key_id="id", secret_key="key").meta.service_model.operation_model("PutObject")
    assert {"IfMatch", "IfNoneMatch"} <= set(put.input_shape.members)
    for name in ("cluster.shared_log.nats", "cluster.shared_log.postgresql", "net.http.fetch"):
        import_module(f"nuntwist.{name}")


async def main(reactor: object) -> None:
    with node("127.0.0.1:0") as ports:
        url = f"http://127.0.0.1:{ports['HTTP']}"
        fill(url)
        use_client(url)
        use_http(url, context=None)
        use_text_protocol(ports, context=None)
    # The second node loads the data of the first.
    key, certificate = AUTHORITY.issue(Path("node"))
    context = ssl.create_default_context(cafile=AUTHORITY.file)
    with node(f"ssl:0:interface=127.0.0.1:privateKey={key}:certKey={certificate}") as ports:
        url = f"https://127.0.0.1:{ports['HTTP']}"
        use_client(url, ca_file=str(AUTHORITY.file))
        use_http(url, context)
        use_text_protocol(ports, context)
        await use_twisted_client(url)
    load_clients_of_other_servers()
    print("The node works with these versions.")


if __name__ == "__main__":
    react(main)
