"""A caller gains nothing by using the session name of another identity."""

import json
from collections.abc import Callable

import pytest

from nuntwist.testing import PASSWORD, USER, PageConnection, client_frame
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.rules import Site
from tests.support.memory_nodes.signed_tokens import signed
from tests.support.memory_sets.all_roles import PRIMARY, AllRoles

RULES = '[keys."free/{id}"]\nwrite = "anyone"'
NAME = "worker-1"
STRANGERS: dict[str, Callable[[Site], PageConnection]] = {
    "no user": lambda site: site.node.page("d", "", session=NAME),
    "visitor": lambda site: site.visitor("eve", session=NAME),
    "user": lambda site: site.node.page("d", signed(sub="eve"), session=NAME),
    "other database": lambda site: site.node.page("other", "t", session=NAME),
}


@pytest.fixture
def site() -> Site:
    site = Site(RULES)
    site.node.admin("create-db other t")
    return site


def worker_of(site: Site) -> PageConnection:
    return site.node.page("d", "t", session=NAME)


def is_closed(page: PageConnection) -> bool:
    return page.protocol.session.status.closed


def leave(page: PageConnection) -> None:
    """Close a connection cleanly, which removes its ephemeral keys at once."""
    page.deliver(client_frame(b"\x03\xe8", 8))
    page.close()


def test_a_request_without_a_token_gets_no_saved_response(site: Site) -> None:
    worker_of(site).call("increment", key="secret", by=4711, once=1)
    body = json.dumps({"key": "x", "once": 1, "session": NAME})
    head, response = site.node.request(
        b"POST", body, b"/v1/db/d/increment", b"Content-Type: application/json"
    )
    assert b"4711" not in response
    assert head.split()[1] in (b"401", b"403")


def test_a_caller_without_a_user_neither_sees_nor_changes_saved_responses(site: Site) -> None:
    worker_of(site).call("increment", key="n", once=1)
    stranger = site.node.page()
    assert not stranger.call("login", database="d", session=NAME)["resumed"]
    assert kind(stranger.call("increment", key="n", once=2, answered=1)) == "forbidden"
    worker = worker_of(site)
    assert worker.call("increment", key="n", once=1, again=True)["value"] == 1
    assert worker.call("increment", key="n", once=2)["value"] == 2


@pytest.mark.parametrize("role", ["secondary", "worker-of-primary"])
def test_a_forwarded_write_without_a_user_gets_no_saved_response(role: str) -> None:
    nodes = AllRoles("majority", role)
    nodes.admin(PRIMARY, "create-db d t")

    def ask(page: PageConnection, method: str, **params: object) -> str:
        nodes.until(nodes.is_equal)
        page.send(json.dumps({"id": 0, "method": method, "params": params}))
        nodes.run(0.1)
        response = page.messages()[0]
        return kind(response["error"]) if "error" in response else "ok"

    admin = nodes.page()
    ask(admin, "login", database="d", user=USER, token=PASSWORD, session=NAME)
    ask(admin, "set_rules", text=RULES)
    assert ask(admin, "increment", key="n", once=1) == "ok"
    stranger = nodes.page()
    assert ask(stranger, "login", database="d") == "ok"
    assert ask(stranger, "increment", key="n", once=1, session=NAME) == "forbidden"


@pytest.mark.parametrize("who", STRANGERS)
def test_another_identity_with_the_same_name_closes_and_removes_nothing(
    site: Site, who: str
) -> None:
    worker = worker_of(site)
    worker.call("set", key="lock", value=1, ephemeral=True)
    leave(STRANGERS[who](site))
    site.node.clock.advance(20)
    assert not is_closed(worker)
    assert site.value("lock") == 1


@pytest.mark.parametrize("who", STRANGERS)
def test_another_identity_with_the_same_name_does_not_change_the_grace_period(
    site: Site, who: str
) -> None:
    worker = worker_of(site)
    worker.call("set", key="lock", value=1, ephemeral=True)
    worker.close()
    site.node.clock.advance(1.5)
    leave(STRANGERS[who](site))
    assert site.value("lock") == 1
    stranger = STRANGERS[who](site)
    site.node.clock.advance(20)
    assert not is_closed(stranger)
    assert site.value("lock") is None


@pytest.mark.parametrize("who", STRANGERS)
def test_a_name_works_although_another_identity_used_it_first(site: Site, who: str) -> None:
    stranger = STRANGERS[who](site)
    first = worker_of(site)
    first.call("set", key="lock", value=1, ephemeral=True)
    assert not is_closed(stranger)
    leave(stranger)
    second = worker_of(site)
    assert is_closed(first)
    assert "version" in second.call("set", key="lock", value=2, ephemeral=True, renew=True)
    leave(second)
    assert site.value("lock") is None


def test_names_without_connections_or_keys_are_forgotten(site: Site) -> None:
    page = worker_of(site)
    page.call("login", database="d", token="t", session="second")
    page.call("set", key="lock", value=1, ephemeral=True)
    leave(page)
    site.node.clock.advance(2)
    presence = site.node.core.presence
    assert (presence._connected, presence._absent_since) == ({}, {})
