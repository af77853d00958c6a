"""A node in memory for tests of the JSON dialect."""

from typing import Any

import pytest

from nuntwist.testing import MemoryNode, PageConnection


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode()
    node.admin("create-db board tok")
    return node


def kind(response: Any) -> str:
    """Return the kind of a JSON-RPC error."""
    found: str = response["data"]["kind"]
    return found


def write(node: MemoryNode, *commands: str) -> None:
    """Run classic commands as the admin, in the database ``board`` that the ``node`` fixture
    creates."""
    node.admin("use-db board tok", "\n".join(commands)).close()


def seen(page: PageConnection) -> dict[str, Any]:
    """Return the changed values, by key, that a client has received since the last call."""
    return {change["key"]: change.get("value") for change in page.changes()}
