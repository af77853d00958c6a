"""Reads of keys whose TTL is over."""

from __future__ import annotations

import pytest

from nuntwist.database.limits import Limits
from tests.support.forwarding_set import at, formed
from tests.support.memory_set import MemorySet


@pytest.mark.parametrize("keys_at_once", [1, 1_000], ids=["in slices", "at once"])
def test_a_secondary_that_is_cut_off_hides_a_key_past_its_ttl(keys_at_once: int) -> None:
    nodes = formed(MemorySet(limits=Limits(keys_at_once=keys_at_once)))
    page = nodes.nodes[1].page("d", "t")
    page.call("set", key="k/brief", value=1, ttl_ms=2_000)
    page.call("set", key="k/long", value=1, ttl_ms=60_000)
    nodes.run(0.1)
    line = at(nodes, 3)
    nodes.isolate(3)
    assert line.ask("keys k/*") == "keys ,k/brief,k/long\nok \n"
    nodes.run(3.0)
    assert nodes.nodes[3].node.catalogue.by_name[b"d"].value(b"k/brief") == b"1"
    assert line.ask("keys k/*") == "keys ,k/long\nok \n"
    assert line.ask("get k/brief") == "value <Empty>\nok \n"
