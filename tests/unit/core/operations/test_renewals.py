"""Ephemeral keys are right across a reconnect: a renewal keeps a key and its version, and a key
that a write has taken does not return."""

import json
from typing import Any

import pytest

from nuntwist.base.log_entry import ADMIN_ID, BEGIN_EPOCH, SET
from nuntwist.client import Conflict
from nuntwist.core.operations import presence
from nuntwist.model import lifetimes
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.memory_nodes import restarts
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.memory_client import MemoryDatabase
from tests.support.memory_nodes.rules import Site, site_with_functions
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.all_roles import PRIMARY, READER, SECONDARY, AllRoles

NAME = "s" * 32
RULES = """
[keys."online/{id}"]
list = "anyone"
write = "anyone"
require = [{ on = ["create", "update"], if = "new != 'forbidden'" }]

[functions.sit]
call = "anyone"

[functions.kick]
call = "anyone"
"""
CODE = """
from nuntwist.app import App

app = App()

@app.transaction
def sit(context):
    context.set("seats/1", "taken", ephemeral=True)

@app.transaction
def kick(context, key: str):
    context.remove(key)
"""


@pytest.fixture
def site() -> Site:
    return site_with_functions(rules=RULES, code=CODE)


def events(page: PageConnection) -> list[tuple[str, str]]:
    page.messages()
    found, page.notifications = page.notifications, []
    return [(one["params"]["event"], one["params"]["text"]) for one in found]


def renew(page: PageConnection, key: str, **params: Any) -> Any:
    return page.call("set", key=key, ephemeral=True, renew=True, **params)


def at_another_node(site: Site, user: str) -> PageConnection:
    """Log in so that the session's ephemeral keys belong to another node."""
    part = site.node.core.presence
    address, part._address = part._address, b"other:3014"
    page = site.visitor(user, session=NAME)
    part._address = address
    return page


def away(db: MemoryDatabase, seconds: float) -> None:
    db.driver.cut()
    db.driver.run(seconds)


def come_back(db: MemoryDatabase) -> None:
    db.driver.is_cut = False
    db.driver.run(2)
    assert db.status == "online"


@pytest.fixture
def db(site: Site) -> MemoryDatabase:
    return MemoryDatabase(site.node, "d", token="t")


# -- a key keeps its version -----------------------------------------------------------------------


def test_a_renewal_changes_neither_the_value_nor_the_version_nor_the_ttl(site: Site) -> None:
    first = site.visitor("ann", session=NAME)
    written = first.call("set", key="online/1", value=1, ephemeral=True, ttl_ms=60_000)
    lifetime = first.call("lifetime", key="online/1")
    site.back_end.call("watch", patterns=["*"])
    site.back_end.changes()
    site.node.clock.advance(1)
    second = site.visitor("ann", session=NAME)
    assert renew(second, "online/1", value=2, ttl_ms=999_000) == written
    assert second.call("lifetime", key="online/1") == lifetime
    assert site.value("online/1") == 1
    assert site.back_end.changes() == []


def test_the_holder_of_a_lock_can_check_and_release_it_after_a_reconnect(
    site: Site, db: MemoryDatabase
) -> None:
    version = db.set("lock", 1, if_exists=False, ephemeral=True)
    away(db, 2)
    come_back(db)
    db.driver.run(20)
    db.transaction([{"op": "check", "key": "lock", "if_version": version}])
    db.remove("lock", if_version=version)
    assert site.value("lock") is None


def ask(nodes: AllRoles, page: PageConnection, method: str, **params: Any) -> Any:
    page.send(json.dumps({"id": 0, "method": method, "params": params}))
    nodes.run(0.2)
    (response,) = [message for message in page.messages() if "id" in message]
    return response.get("result") or response["error"]


@pytest.mark.parametrize("setup", ["majority", "engine"])
@pytest.mark.parametrize("role", ["primary", "reader", "worker-of-secondary"])
def test_a_key_follows_its_client_to_another_node(setup: str, role: str) -> None:
    nodes = AllRoles(setup, role)
    nodes.admin(PRIMARY, "create-db d t")
    nodes.until(nodes.is_equal)
    first, second = nodes.page(SECONDARY), nodes.page()
    ask(nodes, first, "login", database="d", token="t", session=NAME)
    written = ask(nodes, first, "set", key="lock", value=1, ephemeral=True)
    first.close()
    ask(nodes, second, "login", database="d", token="t", session=NAME)
    assert events(second) == [("renew", "")]
    params = {"key": "lock", "ephemeral": True, "renew": True}
    assert ask(nodes, second, "renew") == {"more": False}
    nodes.run(20)
    assert ask(nodes, second, "get", key="lock") == {"value": 1, **written}
    nodes.admin(READER, "use-db d t", "remove lock")
    nodes.run(0.2)
    assert events(second) == [("disowned", "lock")]
    assert kind(ask(nodes, second, "set", value=1, **params)) == "conflict"


@pytest.mark.parametrize("fault", ["a hung primary", "no majority"])
def test_an_absent_owner_gets_time_for_its_back_off_after_a_failover(fault: str) -> None:
    nodes = AllRoles("majority", "secondary")
    nodes.admin(PRIMARY, "create-db d t")
    nodes.until(nodes.is_equal)
    holder = nodes.page()
    ask(nodes, holder, "login", database="d", token="t", session=NAME)
    ask(nodes, holder, "set", key="lock", value=1, ephemeral=True)
    if fault == "a hung primary":
        nodes.nodes[PRIMARY].flush_hangs = True
        ask(nodes, (other := nodes.page(PRIMARY)), "login", database="d", token="t")
        other.call("set", key="other", value=1)
        nodes.run(3)
        holder.close()
    else:
        holder.close()
        for place in (PRIMARY, 3):
            nodes.nodes[place].crash()
        nodes.run(40)
        nodes.start(3)
    nodes.until(lambda: any(nodes.nodes[place].node.core.node_state.is_primary for place in (2, 3)))
    database = nodes.asked.core.catalogue.by_name[b"d"]
    assert 19.5 < nodes.until(lambda: database.value(b"lock") is None) < 22


@pytest.mark.parametrize("place", [PRIMARY, SECONDARY])
def test_an_absent_owner_gets_time_for_its_back_off_after_a_restart(place: int) -> None:
    nodes = AllRoles("majority", "primary")
    nodes.admin(PRIMARY, "create-db d t")
    nodes.until(nodes.is_equal)
    holder = nodes.page(place)
    ask(nodes, holder, "login", database="d", token="t", session=NAME)
    ask(nodes, holder, "set", key="lock", value=1, ephemeral=True)
    nodes.nodes[place].crash()
    nodes.start(place)
    database = nodes.nodes[3].node.core.catalogue.by_name[b"d"]
    assert 19.5 < nodes.until(lambda: database.value(b"lock") is None) < 25


def test_a_restarted_node_without_any_write_removes_the_keys_of_an_absent_owner() -> None:
    files = SimulatedFiles()
    node = restarts.start(files)
    node.admin("create-db d t")
    node.page("d", "t", session=NAME).call("set", key="lock", value=1, ephemeral=True)
    node = restarts.start(restarts.killed(files))
    database = node.core.catalogue.by_name[b"d"]
    node.clock.advance(19)
    assert database.value(b"lock") == b"1"
    node.clock.advance(3)
    assert database.value(b"lock") is None


def test_an_absent_owner_gets_time_for_its_back_off_after_a_stall() -> None:
    nodes = AllRoles("majority", "primary")
    nodes.admin(PRIMARY, "create-db d t")
    holder = nodes.page()
    ask(nodes, holder, "login", database="d", token="t", session=NAME)
    ask(nodes, holder, "set", key="lock", value=1, ephemeral=True)
    nodes.nodes[PRIMARY].flush_hangs = True
    holder.call("set", key="other", value=1)
    holder.close()
    nodes.run(8)
    nodes.nodes[PRIMARY].flush_hangs = False
    database = nodes.asked.core.catalogue.by_name[b"d"]
    assert 18.5 < nodes.until(lambda: database.value(b"lock") is None) < 22


def test_a_new_primary_ignores_the_end_of_a_session_that_was_decided_before_its_epoch() -> None:
    nodes = AllRoles("majority", "secondary")
    nodes.admin(PRIMARY, "create-db d t")
    nodes.until(nodes.is_equal)
    holder = nodes.page(READER)
    ask(nodes, holder, "login", database="d", token="t", session=NAME)
    ask(nodes, holder, "set", key="lock", value=1, ephemeral=True)
    nodes.nodes[PRIMARY].crash()
    nodes.run(0.1)
    reader = nodes.nodes[READER].node
    database = reader.core.catalogue.by_name[b"d"]
    reader.core.presence._end(database, holder.protocol.session.identity.owner)
    nodes.run(10)
    assert database.value(b"lock") == b"1"


def test_a_primary_removes_no_key_while_its_commits_stall_or_right_afterwards() -> None:
    nodes = AllRoles("majority", "secondary")
    nodes.admin(PRIMARY, "create-db d t")
    nodes.until(nodes.is_equal)
    holder, other = nodes.page(), nodes.page(PRIMARY)
    ask(nodes, holder, "login", database="d", token="t", session=NAME)
    ask(nodes, holder, "set", key="lock", value=1, ephemeral=True)
    ask(nodes, other, "login", database="d", token="t")
    nodes.nodes[PRIMARY].flush_hangs = True
    other.call("set", key="other", value=1)
    holder.close()
    nodes.run(8)
    nodes.nodes[PRIMARY].flush_hangs = False
    database = nodes.asked.core.catalogue.by_name[b"d"]
    assert 3.5 < nodes.until(lambda: database.value(b"lock") is None) < 7


def test_a_barrier_does_not_prolong_the_grace_period(site: Site) -> None:
    page = site.visitor("ann", session=NAME)
    page.call("set", key="online/1", value=1, ephemeral=True)
    page.close()
    for _ in range(7):
        site.node.core.state.decide(BEGIN_EPOCH, ADMIN_ID, b"barrier", b"")
        site.node.clock.advance(1)
    assert site.value("online/1") is None


# -- keys of functions -----------------------------------------------------------------------------


def test_a_visitor_renews_a_key_that_only_a_function_may_write(site: Site) -> None:
    at_another_node(site, "ann").call("call", name="sit")
    version = site.back_end.call("get", key="seats/1")["version"]
    page = site.visitor("ann", session=NAME)
    assert events(page) == [("renew", "")]
    assert page.call("renew") == {"more": False}
    site.node.clock.advance(30)
    assert site.back_end.call("get", key="seats/1") == {"value": "taken", "version": version}
    page.close()
    site.node.clock.advance(7)
    assert site.value("seats/1") is None


def test_the_name_of_a_hidden_key_is_not_revealed_when_it_is_removed(site: Site) -> None:
    page = site.visitor("ann", session=NAME)
    page.call("call", name="sit")
    site.back_end.call("remove", key="seats/1")
    assert events(page) == []


def test_a_key_is_removed_while_the_rules_of_its_owner_wait_for_the_key_index() -> None:
    site = Site('[keys."online/{id}"]\nread = "exists members/*"\nwrite = "anyone"')
    page = site.visitor("ann", session=NAME)
    page.call("set", key="online/1", value=1, ephemeral=True)
    site.node.core.catalogue.by_name[b"d"].key_index.discard()
    assert "version" in site.back_end.call("remove", key="online/1")
    assert events(page) == []


def test_keys_move_in_batches_whatever_the_rate_and_keep_their_ttl(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(presence, "MAX_WRITES", 30)
    first = at_another_node(site, "ann")
    for number in range(50):
        first.call("set", key=f"online/{number}", value=1, ephemeral=True, ttl_ms=60_000)
    lifetime = first.call("lifetime", key="online/49")
    page = site.visitor("ann", session=NAME)
    assert kind(renew(page, "online/0", if_exists=True)) == "rate_limited"
    assert [page.call("renew") for _ in range(2)] == [{"more": True}, {"more": False}]
    site.node.clock.advance(30)
    assert site.back_end.call("get", pattern="online/*", count=True)["count"] == 50
    assert page.call("lifetime", key="online/49") == lifetime


def test_a_key_that_was_overwritten_without_its_lifetime_does_not_move(site: Site) -> None:
    at_another_node(site, "ann").call("call", name="sit")
    node = site.node.node
    node.core.state.change(node.core.catalogue.by_name[b"d"], SET, b"seats/1", b"1", 7)
    page = site.visitor("ann", session=NAME)
    assert page.call("renew") == {"more": False}
    page.close()
    site.node.clock.advance(30)
    assert site.value("seats/1") == 1


def test_another_user_with_the_same_session_name_learns_and_renews_nothing(site: Site) -> None:
    at_another_node(site, "ann").call("call", name="sit")
    stranger = site.visitor("eve", session=NAME)
    assert events(stranger) == []
    stranger.call("renew")
    site.node.clock.advance(30)
    assert site.value("seats/1") is None


def test_a_key_of_a_call_that_runs_after_the_reconnect_is_named_too(site: Site) -> None:
    late = at_another_node(site, "ann")
    page = site.visitor("ann", session=NAME)
    late.call("call", name="sit")
    assert events(page) == [("renew", "")]


def test_a_call_works_in_a_session_with_an_ephemeral_key(site: Site, db: MemoryDatabase) -> None:
    db.set("online/1", 1, ephemeral=True)
    assert db.call("sit") is None
    assert site.value("seats/1") == "taken"


# -- which keys return -----------------------------------------------------------------------------

TAKINGS = {
    "remove": ("remove", {"key": "online/1"}),
    "pattern": ("remove", {"pattern": "online/*"}),
    "function": ("call", {"name": "kick", "args": {"key": "online/1"}}),
    "permanent": ("set", {"key": "online/1", "value": 2}),
    "another session": ("set", {"key": "online/1", "value": 2, "ephemeral": True}),
}


@pytest.mark.parametrize("taking", TAKINGS)
@pytest.mark.parametrize("is_connected", [True, False])
def test_a_key_that_a_write_has_taken_stays_away(
    site: Site, db: MemoryDatabase, taking: str, is_connected: bool
) -> None:
    db.set("online/1", 1, ephemeral=True)
    other = site.node.page("d", "t", session=NAME)
    method, params = TAKINGS[taking]
    if not is_connected:
        away(db, 1)
    assert "data" not in other.call(method, **params)
    other.call("remove", key="online/1")
    db.driver.run(0.1)
    if is_connected:
        # A client that was told does not depend on the node's memory.
        site.node.core.catalogue.by_name[b"d"].lifetimes._disowned.clear()
    away(db, 20)
    come_back(db)
    assert site.value("online/1") is None


def test_only_a_key_without_a_condition_returns_after_a_long_outage(
    site: Site, db: MemoryDatabase
) -> None:
    db.set("online/1", 1, ephemeral=True)
    db.update("online/1", lambda number: number + 1)
    db.increment("online/2", ephemeral=True)
    added = db.add("online/", 3, ephemeral=True)
    version = db.set("lock", 1, if_exists=False, ephemeral=True)
    db.update("updated", lambda _: 1, ephemeral=True)
    db.call("sit")
    away(db, 20)
    assert site.value("online/1") is None
    come_back(db)
    assert [site.value(key) for key in ("online/1", "online/2", added)] == [2, 1, 3]
    assert [site.value(key) for key in ("lock", "updated", "seats/1")] == [None] * 3
    with pytest.raises(Conflict, match='the key "lock" does not meet'):
        db.transaction([{"op": "check", "key": "lock", "if_version": version}])


def test_a_key_that_is_set_again_after_its_removal_returns(site: Site, db: MemoryDatabase) -> None:
    db.set("online/1", 1, ephemeral=True)
    db.remove("online/1")
    db.set("online/1", 2, ephemeral=True)
    away(db, 20)
    come_back(db)
    assert site.value("online/1") == 2


def test_a_write_that_keeps_the_owner_disowns_nothing(site: Site) -> None:
    page = site.visitor("ann", session=NAME)
    page.call("set", key="online/1", value={}, ephemeral=True)
    page.call("set", key="online/1", value={}, ephemeral=True)
    site.back_end.call("merge", key="online/1", value={"muted": True}, ttl_ms=1_000)
    site.node.clock.advance(2)
    assert site.value("online/1") is None
    assert events(page) == []


def test_only_the_latest_disowned_keys_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lifetimes, "MAX_DISOWNED", 2)
    node = MemoryNode()
    node.admin("create-db d t")
    page = node.page("d", "t", session=NAME)
    for key in "abc":
        page.call("set", key=key, value=1, ephemeral=True)
        page.call("remove", key=key)
    assert ["version" in renew(page, key, value=1) for key in "cba"] == [False, False, True]
