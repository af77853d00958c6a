"""A node in memory for tests of the JSON dialect."""

from __future__ import annotations

from typing import Any

import pytest

from nuntwist.testing import MemoryNode


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode()
    node.admin("create-db board tok")
    return node


def kind(answer: Any) -> str:
    """The kind of an error."""
    found: str = answer["data"]["kind"]
    return found
