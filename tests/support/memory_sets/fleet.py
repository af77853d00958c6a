"""Simulated nodes with S3 prefixes and links, whose disks an operator copies, moves and loses."""

import json
import random
from collections.abc import Iterable
from itertools import count
from typing import Any

from nuntwist.cli.admin import members
from nuntwist.client.connection import ClientConnection
from nuntwist.client.settings import ConnectionSettings
from nuntwist.config import NodeConfig
from tests.simulation.clients.host import PlainHost, url_of
from tests.simulation.node import SimulatedNode, address_of
from tests.support.memory_nodes.bucket import Bucket
from tests.support.memory_sets.quiet_set import HEAD_START, QuietSet

OK = "ok \n"
THREE = (1, 2, 3)
USE = "use-db shop tok"


class Fleet(QuietSet):
    """Any number of deployments on one network, each with the database ``shop``.

    :ivar ledger: the keys whose writes by :meth:`write` were acknowledged.
    """

    def __init__(self, seed: int = 1) -> None:
        super().__init__(size=0, seed=seed)
        self.ledger: list[str] = []
        self._rng = random.Random(seed)
        self._generations = count(1)
        self._prefixes: dict[int, Bucket] = {}

    def prefix(self, place: int) -> Bucket:
        """Return the S3 prefix of the nodes at a place."""
        return self._prefixes.setdefault(place, Bucket({}, f"node-{place}"))

    def new(
        self, place: int, peers: Iterable[int] = (), s3: bool = True, **settings: Any
    ) -> SimulatedNode:
        """Put a stopped node with an empty disk at a place, and kill the one that was there."""

        def dial(link: ConnectionSettings) -> ClientConnection:
            return PlainHost(self.network, place, node.process, self._rng, link).core

        if place in self.nodes and self.nodes[place].running:
            self.kill(place)
        config = NodeConfig(replicate_addresses=tuple(map(address_of, peers)), **settings)
        node = self.add(place, config, random.Random(self._rng.random()))
        node.generation = next(self._generations)
        node.prefix = self.prefix(place) if s3 else None
        node.dial = dial
        return node

    def copy(
        self, original: int, place: int, peers: Iterable[int] = (), is_clone: bool = False
    ) -> SimulatedNode:
        """Like :meth:`new`, but with the files and the prefix of another node.

        :param is_clone: whether the files keep their creation time, as on a cloned disk.
        """
        source = self.nodes[original]
        node = self.new(place, peers)
        node.identity_files = source.identity_files.copy()
        node.identity_files.made = source.identity_files.made + (not is_clone)
        node.disk = source.disk.copy()
        node.prefix = source.prefix
        node.lives = source.lives
        return node

    def deploy(
        self, *places: int, peers: Iterable[int] | None = None, s3: bool = True, **settings: Any
    ) -> None:
        """Start a single node, or a replica set whose primary is the first node."""
        if peers is None:
            peers = places if len(places) > 1 else ()
        for place in places:
            self.new(place, peers, s3, **settings).start()
            self.run(HEAD_START)
        self.until_ready(*places)
        self.run(1.0)
        self.do(places[0], "create-db shop tok")

    def link(self, caller: int, called: int) -> None:
        """Link the databases of two sites."""
        self.do(called, USE, "create-user peer secret", "set-permissions peer s *")
        self.do(caller, f"link-db shop {url_of(called)} peer secret")
        self.run(2.0)

    def kill(self, *places: int) -> None:
        """Kill nodes."""
        for place in places:
            self.nodes[place].crash()

    def restart(self, place: int, **settings: Any) -> None:
        """Kill a node, and start it again with some other settings."""
        self.kill(place)
        self.nodes[place].configure(**settings)
        self.start(place)

    def do(self, place: int, *commands: str) -> None:
        """Run commands that must succeed."""
        for response in self.ask(place, *commands):
            assert response.endswith(OK), response

    def write(self, place: int) -> None:
        """Write a new key, and note it in the ledger."""
        key = f"k{len(self.ledger):03}"
        self.do(place, USE, f"set {key} 1")
        self.ledger.append(key)

    def upload(self, *places: int) -> None:
        """Have nodes write their snapshots to their prefixes."""
        for place in places:
            self.do(place, "snapshot false $admin")

    def keys(self, place: int) -> list[str]:
        """Return the keys that a client reads at a node."""
        response = self.ask(place, USE, "keys k*")[-1]
        assert response.endswith(OK), response
        return sorted(response.split()[1].strip(",").split(","))

    def state(self, place: int) -> Any:
        """Return the response of a node to ``cluster-state json``."""
        (response,) = self.ask(place, "cluster-state json")
        return json.loads(response.removesuffix(OK).partition(" ")[2])

    def problem(self, place: int) -> str:
        """Return the problem that ``nun-db status`` shows for a node."""
        rows = {row["node"]: row for row in members([self.state(place)])}
        return str(rows[self.nodes[place].address]["problem"] or "")

    def listed(self, place: int) -> list[str]:
        """Return the stored addresses of the members of a node's replica set."""
        return sorted(self.nodes[place].member.peers.membership.members.values())

    def is_ready(self, place: int) -> bool:
        """Whether a node accepts writes."""
        return self.nodes[place].node.core.replica_set.why_unavailable() is None

    def until_ready(self, *places: int) -> None:
        """Wait until nodes accept writes."""
        self.until(lambda: all(map(self.is_ready, places)))

    def until_united(self, *places: int) -> None:
        """Wait until nodes are ready, and are exactly the members of one replica set."""
        nodes = [self.nodes[place] for place in places]
        expected = {node.member.peers.me: node.address for node in nodes}
        self.until(lambda: all(node.member.peers.membership.members == expected for node in nodes))
        self.run(0.5)
        self.until_ready(*places)
