"""After a refused change of the database or of the user, no database is selected."""

import pytest

from nuntwist.testing import PASSWORD, USER, MemoryNode
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.rules import Site
from tests.support.memory_nodes.signed_tokens import node_with, signed

FORGED = "another secret, of thirty-two bytes"


@pytest.fixture
def node() -> MemoryNode:
    node = node_with()
    users = ["create-user ann a", "set-permissions ann rw *", "create-user ben b"]
    node.admin("create-db e t", "use-db d t", *users).close()
    return node


@pytest.mark.parametrize(
    ("first", "refused", "is_kept"),
    [
        ("d t", "e wrong", False),
        ("d t", "missing t", False),
        ("d t", "$admin wrong", False),
        ("d t", "d ann wrong", False),
        ("d t", f"d jwt {signed(FORGED)}", False),
        ("d ann a", "d ben wrong", False),
        ("d ann a", "d wrong", False),
        ("d ann a", "e ann a", False),
        (f"d jwt {signed()}", f"d jwt {signed(sub='ben', exp=1)}", False),
        (f"d jwt {signed()}", "d ana wrong", False),
        # A script whose variable is empty sends these.
        ("d t", "e ", False),
        ("d t", " t", False),
        ("d t", "d wrong", True),
        ("d t", "d", True),
        ("d ann a", "d ann wrong", True),
        (f"d jwt {signed()}", f"d jwt {signed(exp=1)}", True),
        (f"d jwt {signed()}", "d jwt nonsense", True),
    ],
    ids=lambda value: str(value)[:16],
)
def test_a_refused_use_db_keeps_the_selection_only_if_it_would_not_have_changed_it(
    node: MemoryNode, first: str, refused: str, is_kept: bool
) -> None:
    client = node.tcp()
    assert client.ask(f"use-db {first}") == "ok \n"
    assert client.ask(f"use-db {refused}").startswith("error ")
    assert (client.ask("set b changed") == "ok \n") == is_kept
    assert node.post("use-db d t; get b") == f"empty;value {'changed' if is_kept else 'y'}\n"


def test_an_incomplete_use_db_has_the_error_of_nundb_and_is_no_failed_login(
    node: MemoryNode,
) -> None:
    error = "error use-db must be followed by a database name and a token \n"
    assert node.tcp().ask("use d") == node.tcp().ask("use-db") == error
    assert node.core.counters.failed_logins == 0


def test_the_rest_of_an_admins_request_does_not_run_in_the_previous_database(
    node: MemoryNode,
) -> None:
    commands = "use-db d t; use-db e wrong; remove b; create-db f t; use-db d t; get b"
    response = node.post(f"auth {USER} {PASSWORD}; {commands}")
    assert response.endswith("create-db success\n;empty;value y\n")


@pytest.mark.parametrize(
    ("first", "refused", "is_kept"),
    [
        ({"token": "t"}, {"database": "e", "token": "wrong"}, False),
        ({"token": "t"}, {"user": USER, "token": "wrong"}, False),
        ({"user": "ann", "token": "a"}, {"user": "ben", "token": "wrong"}, False),
        ({"user": USER, "token": PASSWORD}, {"user": "ben", "token": "b"}, False),
        ({"token": signed()}, {"token": signed(sub="ben", exp=1)}, False),
        ({"token": "t"}, {"token": "wrong"}, True),
        ({"user": USER, "token": PASSWORD}, {"user": USER, "token": "wrong"}, True),
        ({"token": signed()}, {"token": signed(exp=1)}, True),
    ],
)
def test_a_refused_json_login_does_the_same(
    node: MemoryNode, first: dict[str, str], refused: dict[str, str], is_kept: bool
) -> None:
    page = node.page()
    assert "rights" in page.call("login", database="d", **first)
    assert "code" in page.call("login", **{"database": "d"} | refused)
    assert ("version" in page.call("set", key="b", value=1)) == is_kept


def test_a_visitor_cannot_use_a_refusal_to_become_somebody_else() -> None:
    site = Site('[keys.a]\nread = "anyone"')
    page = site.node.page()
    assert "roles" in page.call("login", database="d")
    assert kind(page.call("login", database="other", token="t")) == "not_found"
    assert page.call("get", key="a") == {}
