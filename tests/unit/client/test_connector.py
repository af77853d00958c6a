"""The choice of a URL. ``conversations.txt`` covers what both clients have in common."""

from __future__ import annotations

import pytest

from nuntwist import client
from nuntwist.client.settings import ConnectionSettings
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.memory_client import MemoryDriver


class FullNodes(MemoryDriver):
    """A network in which every node refuses the WebSocket."""

    def __init__(self, urls: list[str]) -> None:
        super().__init__(MemoryNode(), ConnectionSettings(urls, "board"))
        self.tried: list[str] = []

    def open(self, url: str) -> None:
        self.tried.append(url)
        self.soon(self.connection.turned_away)


class DeadNodes(FullNodes):
    """A network in which no WebSocket opens."""

    def open(self, url: str) -> None:
        self.tried.append(url)
        self.soon(lambda: self.connection.lost("it is down"))


@pytest.mark.parametrize("network", [FullNodes, DeadNodes])
def test_a_first_connect_tries_each_node_before_it_fails(network: type[FullNodes]) -> None:
    driver = network(["http://a", "http://b", "http://c"])
    outcomes: list[tuple[type, int]] = []
    driver.connection.start(lambda error: outcomes.append((type(error), len(driver.tried))))
    driver.run(5)
    assert outcomes == [(client.Unavailable, 3)]
