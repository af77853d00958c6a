"""The choice of a URL. ``conversations.txt`` covers what both clients have in common."""

import pytest

from nuntwist import client
from nuntwist.client.settings import ConnectionSettings
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.memory_client import MemoryDriver


class FullNodes(MemoryDriver):
    """A network in which every node refuses the WebSocket."""

    def __init__(self, urls: str | list[str]) -> None:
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


def test_a_string_with_commas_names_several_nodes() -> None:
    driver = DeadNodes("http://a:1,http://b:2, https://c/path")
    driver.connection.start()
    driver.run(5)
    addresses = [url.partition("?")[0] for url in driver.tried[:3]]
    assert addresses == ["ws://a:1/v1/ws", "ws://b:2/v1/ws", "wss://c/path/v1/ws"]


@pytest.mark.parametrize(
    ("urls", "message"),
    [
        ("http://a,", "'' is not the URL of a node"),
        ("http://a,b:3013", "'b:3013' is not the URL of a node"),
        ("http://ann:secret,secret@a", "must not contain a user or a password"),
        ("http://a,http://ann:secret@b", "must not contain a user or a password"),
    ],
)
def test_a_wrong_url_among_commas_is_refused(urls: str, message: str) -> None:
    with pytest.raises(client.Invalid, match=message) as refused:
        ConnectionSettings(urls, "board")
    assert "secret" not in str(refused.value)
