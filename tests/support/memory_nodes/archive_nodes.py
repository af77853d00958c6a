"""Two nodes for the tests of archives: ``http://a`` has data, and ``http://b`` is empty."""

import pytest

from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.fake_node import Network, behind

FILE = "x.nun"


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode()
    node.admin("create-db d t", "create-db e t newer").close()
    client = node.tcp()
    client.send("use-db d t")
    client.deliver(b"".join(b"set key-%d v;%d\n" % (n, n) for n in range(2_500)))
    client.send("set-safe key-7 41 é")
    client.close()
    return node


@pytest.fixture
def fresh() -> MemoryNode:
    return MemoryNode()


@pytest.fixture
def net(node: MemoryNode, fresh: MemoryNode) -> Network:
    return Network(a=behind(node), b=behind(fresh))


def all_of(node: MemoryNode, name: str) -> list[str]:
    """Return the keys, versions and values of a database as lines."""
    keys = node.post(f"auth nun nun-pwd; use-db {name} t; keys").split("keys ")[1].strip()
    names = [key for key in keys.split(",") if key and key[0] != "$"]
    responses = node.post(f"use-db {name} t;" + ";".join(f"get-safe {key}" for key in names))
    return [f"{key} {text}" for key, text in zip(names, responses.split("\n;"), strict=True)]
