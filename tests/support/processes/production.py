"""Real nodes that keep their snapshots and their uploaded files in S3, and their operator."""

import json
import shlex
import shutil
import subprocess
from pathlib import Path
from secrets import token_hex

from nuntwist.client import Admin, connect
from tests.support.processes.command_line import NUN_DB, fetch, url
from tests.support.processes.harness import (
    LIMIT,
    PASSWORD,
    USER,
    Process,
    clean_environment,
    wait_until,
)
from tests.support.processes.ports import free_ports
from tests.support.servers.s3 import BUCKET, NO_WAIT, Seaweed, snapshot_settings


class Production:
    """Nodes with the database ``shop``.

    :ivar root: the S3 prefix below which all nodes store their objects.
    :ivar ledger: the acknowledged writes of :meth:`write`.
    """

    def __init__(self, directory: Path, s3: Seaweed) -> None:
        self.s3 = s3
        self.root = token_hex(4)
        self.ledger: dict[str, int] = {}
        self.nodes: list[Process] = []
        self._directory = directory

    def add(self, deployment: str = "production") -> Process:
        """Add a stopped single node with its own address and prefix."""
        name = f"node-{len(self.nodes)}"
        endpoint = "http://{}:{}".format(*self.s3.address)
        variables = snapshot_settings(endpoint, f"{self.root}/{deployment}/{name}")
        variables["NUN_FILES"] = f"s3://{BUCKET}/{self.root}/{deployment}/files"
        for setting, port in zip(("NUN_TCP_ADDR", "NUN_HTTP_ADDR"), free_ports(2), strict=True):
            variables[setting] = f"127.0.0.1:{port}"
        self.nodes.append(Process(self._directory / name, variables=variables))
        return self.nodes[-1]

    def deploy(self, size: int) -> list[Process]:
        """Start a single node or a replica set, and create the database."""
        nodes = [self.add() for _ in range(size)]
        for node in nodes:
            if size > 1:
                node.variables["NUN_REPLICATE_ADDR"] = ",".join(map(address_of, nodes))
            node.start()
        until_united(*nodes)
        nodes[0].create("shop")
        return nodes

    def write(self, node: Process) -> None:
        """Write a new key, and note it in the ledger."""
        key = f"orders/{len(self.ledger)}"
        with connect(url(node), "shop", token="tok", timeout=LIMIT) as db:
            db.set(key, 1)
        self.ledger[key] = 1

    def until_complete(self, *nodes: Process) -> None:
        """Wait until nodes have exactly the writes of the ledger."""

        def is_complete(node: Process) -> bool:
            with connect(url(node), "shop", token="tok", timeout=LIMIT) as db:
                return dict(db.query("orders/*")) == self.ledger

        wait_until(lambda: all(map(is_complete, nodes)), "the writes of the ledger")


def address_of(node: Process) -> str:
    """Return the address at which other nodes reach a node."""
    return node.variables.get("NUN_EXTERNAL_ADDR") or node.variables["NUN_TCP_ADDR"]


def admin(node: Process) -> Admin:
    """Return an admin client for a node."""
    return Admin(url(node), USER, PASSWORD, timeout=LIMIT)


def until_united(*nodes: Process) -> None:
    """Wait until nodes are ready, and are exactly the members of one replica set."""
    expected = sorted((address_of(node), True) for node in nodes)

    def is_united(node: Process) -> bool:
        replicas = admin(node).status()["replicas"]
        members = sorted((one["address"], one["connected"]) for one in replicas if one["member"])
        return members == expected and fetch(node, "/readyz")[0] == 200

    wait_until(lambda: all(map(is_united, nodes)), "one replica set")


def until_warned(node: Process, text: str) -> None:
    """Wait until the status of a node has a warning with a text."""
    wait_until(lambda: text in json.dumps(admin(node).status()["warnings"]), text)


def upload(*nodes: Process) -> None:
    """Have nodes write their snapshots to S3."""
    for node in nodes:
        assert node.admin("snapshot false $admin") == "valid auth\n;empty"


def lose_disks(*nodes: Process) -> None:
    """Kill nodes, and delete their data directories."""
    for node in nodes:
        node.kill()
        shutil.rmtree(node.data)
        node.setup = NO_WAIT


def shell(node: Process, script: str, directory: Path | None = None) -> str:
    """Run commands that must succeed, with the settings of a node, and return their output."""
    done = subprocess.run(
        ["bash", "-ec", f'nun-db() {{ {shlex.join(NUN_DB)} "$@"; }}\n{script}'],
        cwd=directory or node.directory,
        env=clean_environment(**node.variables, NUN_URL=url(node)),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=LIMIT,
    )
    assert done.returncode == 0, done
    return done.stdout + done.stderr
