"""Reads of keys that have a lifetime."""

import pytest

from nuntwist.base.limits import Limits
from nuntwist.testing import EPOCH_2026, PASSWORD, USER, MemoryNode
from tests.support.memory_sets.deployments import Deployment
from tests.support.memory_sets.deployments import deployment as deployment
from tests.support.memory_sets.forwarding_set import at, formed
from tests.support.memory_sets.memory_set import MemorySet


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
    assert nodes.nodes[3].node.core.catalogue.by_name[b"d"].value(b"k/brief") == b"1"
    assert line.ask("keys k/*") == "keys ,k/long\nok \n"
    assert line.ask("get k/brief") == "value <Empty>\nok \n"


def test_an_admin_can_read_the_lifetime_of_a_key() -> None:
    node = MemoryNode()
    line = node.admin("create-db d tok", "use-db d tok")
    page, admin = node.page("d", session="s" * 32), node.page("d", PASSWORD, user=USER)
    page.call("set", key="timed", value=1, ttl_ms=1_500)
    page.call("set", key="present", value=1, ephemeral=True)
    assert admin.call("lifetime", key="timed") == {"expires": EPOCH_2026 + 1.5, "ephemeral": False}
    assert admin.call("lifetime", key="present") == {"expires": None, "ephemeral": True}
    line.ask("set timed 2")
    for key in ("timed", "missing"):
        assert admin.call("lifetime", key=key) == {"expires": None, "ephemeral": False}


def test_the_lifetime_of_a_key_needs_the_right_to_read_it(deployment: Deployment) -> None:
    deployment.set_rules('keys.open.read = "anyone"\nkeys.closed.write = "anyone"')
    back_end = deployment.page("t")
    for key in ("open", "closed"):
        deployment.call(back_end, "increment", key=key, ttl_ms=9_000, keep_ttl=True)
    first = deployment.call(back_end, "lifetime", key="open")
    assert first["expires"]
    deployment.call(back_end, "increment", key="open", ttl_ms=9_000, keep_ttl=True)
    visitor = deployment.page("")
    assert deployment.call(visitor, "lifetime", key="open") == first
    assert deployment.call(visitor, "lifetime", key="closed")["code"] == 403
    assert deployment.call(back_end, "lifetime", key="$$token")["code"] == 403
    assert b'"expires":1' in deployment.http("POST", "lifetime", "", {"key": "open"})
