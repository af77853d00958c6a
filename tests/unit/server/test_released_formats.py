"""A node reads the files that each release has written. Never write those files anew.

Each folder of tests/formats has a data directory and a backup of a linked database with rules.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from nuntwist.storage.files import MemoryFiles
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.backups import restore
from tests.support.memory_nodes.restarts import start

VALUES = {"cards/1": {"text": "tea"}, "later": 1, "offer": 1, "price": 5, "sold": 5}
FORMATS = Path(__file__).parents[2] / "formats"
releases = pytest.mark.parametrize("release", sorted(FORMATS.iterdir()), ids=lambda one: one.name)


def check_database(node: MemoryNode) -> None:
    page = node.page("shop")
    entries = page.call("get", pattern="*")["entries"]
    assert {one["key"]: one["value"] for one in entries} == VALUES
    assert (
        node.page().call("login", database="shop", user="peer", token="secret")["rights"] == "s *"
    )
    assert "cards/{id}" in node.page("shop", "nun-pwd", user="nun").call("get_rules")["text"]
    node.clock.advance(3_700.0)
    assert node.page("shop").call("get", key="offer") == {}


@releases
def test_a_node_starts_on_the_data_directory(release: Path) -> None:
    files = MemoryFiles()
    files.contents = {one.name: bytearray(one.read_bytes()) for one in (release / "data").iterdir()}
    node = start(files)
    check_database(node)
    assert '"losers":[{"value":4,' in node.admin().ask("conflicts shop")


@releases
def test_the_backup_is_restored(release: Path) -> None:
    node = MemoryNode()
    assert restore(node.admin(), (release / "backup").read_bytes())[-1] == "ok "
    check_database(node)
