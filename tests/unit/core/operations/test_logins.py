"""The name and the password of the admin in the method ``login``."""

import pytest
from twisted.internet.defer import fail

from nuntwist.errors import CommandError
from nuntwist.model.access.tokens.secrets import ScryptSecrets
from nuntwist.testing import PASSWORD, USER, MemoryNode
from tests.support.memory_nodes.json_node import kind, node

__all__ = ["node"]


def test_the_admin_logs_in_to_any_database(node: MemoryNode) -> None:
    node.admin("use-db board tok", "set-permissions all r nothing")
    page = node.page("board", PASSWORD, user=USER)
    assert "version" in page.call("set", key="k", value=1)
    assert page.call("command", text="list-users") == {"messages": ["users-list "]}


def test_admin_login_needs_the_name_the_password_and_an_existing_database(node: MemoryNode) -> None:
    page = node.page()
    for user, token in ((USER, "tok"), ("ann", PASSWORD), ("", PASSWORD)):
        assert kind(page.call("login", database="board", user=user, token=token)) == "unauthorized"
    assert node.core.counters.failed_logins == 3
    assert kind(page.call("login", database="other", user=USER, token=PASSWORD)) == "not_found"
    assert kind(page.call("command", text="cluster-state")) == "forbidden"


def test_a_user_with_the_name_of_the_admin_stays_a_user(node: MemoryNode) -> None:
    node.admin("use-db board tok", f"create-user {USER} own", f"set-permissions {USER} r a")
    page = node.page("board", "own", user=USER)
    assert (page.call("get", key="a"), kind(page.call("get", key="b"))) == ({}, "forbidden")


def test_the_rights_of_the_admin_do_not_pass_to_a_later_login(node: MemoryNode) -> None:
    node.admin("use-db board tok", "create-user ann own")
    page = node.page("board", PASSWORD, user=USER)
    assert kind(page.call("login", database="board", user="ann", token="own")) == "forbidden"
    assert kind(page.call("login", database="board", token="tok")) == "forbidden"
    assert "rights" in page.call("login", database="board", user=USER, token=PASSWORD)


@pytest.mark.parametrize("has_namesake", [False, True])
def test_a_guess_of_the_password_counts_even_if_no_token_can_be_checked(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch, has_namesake: bool
) -> None:
    if has_namesake:
        node.admin("use-db board tok", f"create-user {USER} own")
    busy = CommandError(b"too many logins wait")
    monkeypatch.setattr(ScryptSecrets, "verify", lambda *_: fail(busy))
    node.page().call("login", database="board", user=USER, token="guess")
    assert node.core.counters.failed_logins == 1
