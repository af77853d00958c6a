"""Real NATS servers for tests: a single server, or a cluster of three."""

import json
import os
import shutil
import signal
import socket
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from tests.support.processes.harness import wait_until
from tests.support.processes.launcher import Launcher
from tests.support.processes.ports import free_ports


def program() -> str:
    """Return the path of nats-server.

    If it is not installed, skip the test, or fail the test if NUNTWIST_NEEDS_ENGINES is 1.
    """
    found = shutil.which("nats-server")
    if found is None:
        stop = pytest.fail if os.environ.get("NUNTWIST_NEEDS_ENGINES") == "1" else pytest.skip
        stop("nats-server is not installed")
    return found


class NatsServer(Launcher):
    """One server, whose configuration is the file ``nats.conf`` in its directory."""

    name = "nats-server"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.port, self.route_port, self.monitor_port = free_ports(3)
        self.monitor = f"http://127.0.0.1:{self.monitor_port}"
        self.variables: dict[str, str] = {}

    def configure(self, more: str = "", sync: str = "always") -> None:
        """Write the configuration file, with the lines in ``more`` appended."""
        (self.directory / "nats.conf").write_text(
            f"server_name: {self.directory.name}\n"
            f"listen: 127.0.0.1:{self.port}\nhttp: 127.0.0.1:{self.monitor_port}\n"
            f"jetstream {{ store_dir: data, sync_interval: {sync} }}\n{more}\n"
        )

    def start(self) -> None:
        """Start the server, and wait until it listens."""
        self.spawn([program(), "-c", "nats.conf"], self.variables)
        self.wait_for_start(lambda: "Server is ready" in self.log)

    def pause(self) -> None:
        self.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        self.send_signal(signal.SIGCONT)

    def look(self, page: str) -> Any:
        """Return the JSON from a monitoring endpoint, or an empty dictionary on failure."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with suppress(OSError), opener.open(f"{self.monitor}/{page}", timeout=5) as response:
            return json.load(response)
        return {}

    def ask(self, subject: str, body: object) -> Any:
        """Send a JetStream API request and return the response. The server must need no login."""
        data = json.dumps(body)
        with socket.create_connection(("127.0.0.1", self.port), 30) as connection:
            request = f"CONNECT {{}}\r\nSUB me 1\r\nPUB {subject} me {len(data)}\r\n{data}\r\n"
            connection.sendall(request.encode())
            with connection.makefile("rb") as lines:
                response = json.loads(next(line for line in lines if line.startswith(b"{")))
        assert "error" not in response, response
        return response


def url_of(*ports: int) -> str:
    """Return the value of NUN_OPLOG for servers that need no login."""
    return "nats://" + ",".join(f"127.0.0.1:{port}" for port in ports)


def unchecked_url_of(*ports: int) -> str:
    """Like :func:`url_of`, but let a new replica set start on a cluster without its monitors."""
    return f"{url_of(*ports)}?monitor=none"


@contextmanager
def running(*servers: NatsServer) -> Iterator[None]:
    """Start configured servers, wait until JetStream works, and kill them when the block ends."""
    try:
        for server in servers:
            server.start()
        wait_until_healthy(*servers)
        yield
    finally:
        for server in servers:
            if server.child is not None:
                server.kill()


def wait_until_healthy(*servers: NatsServer) -> None:
    """Wait until each server has caught up with all its streams."""
    for server in servers:
        wait_until(lambda one=server: one.look("healthz").get("status") == "ok", "JetStream")


@contextmanager
def single(directory: Path, more: str = "", sync: str = "always") -> Iterator[NatsServer]:
    """Run one server."""
    server = NatsServer(directory / "nats")
    server.configure(more, sync)
    with running(server):
        yield server


@contextmanager
def cluster(directory: Path) -> Iterator[list[NatsServer]]:
    """Run three servers."""
    servers = [NatsServer(directory / f"nats-{place}") for place in range(3)]
    routes = ", ".join(f"nats://127.0.0.1:{server.route_port}" for server in servers)
    for server in servers:
        listen = f"127.0.0.1:{server.route_port}"
        server.configure(f"cluster {{ name: test, listen: {listen}, routes: [{routes}] }}")
    with running(*servers):
        yield servers


def leader_of(servers: list[NatsServer], set_name: str) -> NatsServer:
    """Wait until a server is the leader of a replica set's log stream, and return that server."""
    stream, found = f"nuntwist_{set_name}_entries", []

    def is_known() -> bool:
        for server in servers:
            accounts = server.look("jsz?streams=1").get("account_details", ())
            for detail in (one for account in accounts for one in account.get("stream_detail", ())):
                leader = detail.get("cluster", {}).get("leader")
                if detail["name"] == stream and leader == server.directory.name:
                    found.append(server)
        return bool(found)

    wait_until(is_known, f"a leader of {stream}")
    return found[0]
