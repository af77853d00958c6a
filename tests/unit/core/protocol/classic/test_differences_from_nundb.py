"""A node does what the table "Differences from NunDB" of docs/guide/nundb-clients.md says."""

import re
from collections.abc import Callable

import pytest

from nuntwist.testing import MemoryNode
from tests.support.documents import ROOT, section
from tests.support.memory_sets.forwarding_set import formed, responses

TABLE = section(ROOT / "docs/guide/nundb-clients.md", "Differences from NunDB")
CLAIMS = dict(re.findall(r"^\| (.+?) \| .+? \| (.+) \|$", TABLE, re.MULTILINE)[1:])
"""The last column of the table, by the first."""

type Check = Callable[[MemoryNode, str], None]

CHECKS: dict[str, Check] = {}
OK = "ok \n"


def row(case: str) -> Callable[[Check], Check]:
    """Register the check of a row. It gets a node with the database ``d``, and the row's claim."""
    return lambda check: CHECKS.setdefault(case, check)


def quoted(claim: str) -> list[str]:
    """Return the code spans of a table cell."""
    return re.findall(r"`(.+?)`", claim.replace("\\|", "|"))


@row("`keys`, as a user without permissions")
def keys_need_a_right(node: MemoryNode, claim: str) -> None:
    command, addition = quoted(claim)
    admin = node.admin("use-db d t", "create-user ann secret", "set a 1", "set b 2")
    user = node.tcp()
    assert user.ask("use-db d ann secret") == OK
    assert user.ask("keys") == f"keys \n{OK}"
    for grant in (command.replace("USER", "ann"), f"set-permissions ann r =a{addition}"):
        assert admin.ask(grant) == OK
        assert user.ask("keys") == f"keys ,$connections,a,b\n{OK}"
        assert "permission denied" in user.ask("get b")


@row("`get $$token`, as the admin")
def a_token_is_hidden(node: MemoryNode, claim: str) -> None:
    (shown,) = quoted(claim)
    assert node.admin("use-db d t").ask("get $$token") == f"value {shown}\n{OK}"


@row("a refused `use-db` of another database")
def a_refused_login_deselects(node: MemoryNode, claim: str) -> None:
    node.admin("create-db other secret")
    client = node.tcp()
    assert client.ask("use-db d t") == OK
    assert client.ask("use-db other wrong") == "error Invalid token \n"
    assert "no-db-selected" in client.ask("set a 1")


@row("`create-db` at a secondary")
def a_secondary_forwards(node: MemoryNode, claim: str) -> None:
    three = formed()
    admin = three.nodes[2].admin()
    assert responses(three, admin, "create-db new secret") == f"create-db success\n{OK}"
    assert three.nodes[1].tcp().ask("use-db new secret") == OK


@row("a conflict of `set-safe` over TCP")
def a_conflict_is_reported(node: MemoryNode, claim: str) -> None:
    (error,) = quoted(claim)
    client = node.admin("use-db d t", "set-safe a 5 new")
    assert client.ask("set-safe a 1 old") == f"{error} \n"


@row("`increment` of a watched key")
def an_increment_counts_versions(node: MemoryNode, claim: str) -> None:
    client = node.admin("use-db d t", "watch n")
    assert "changed-version n 0 1\n" in client.ask("increment n")
    assert "changed-version n 1 2\n" in client.ask("increment n")


@row("a second `watch` of a key")
def a_second_watch_adds_nothing(node: MemoryNode, claim: str) -> None:
    client = node.admin("use-db d t", "watch a", "watch a")
    assert client.ask("set a 1") == f"changed a 1\nchanged-version a 0 1\n{OK}"


def assert_refused(node: MemoryNode, command: str) -> None:
    """Check that a command fails, and creates neither a key nor a database."""
    client = node.admin("use-db d t")
    before = client.ask("keys"), client.ask("debug list-dbs")
    assert client.ask(command).startswith("error ")
    assert (client.ask("keys"), client.ask("debug list-dbs")) == before


@row("a malformed number, as in `increment n abc`")
def a_malformed_number_is_refused(node: MemoryNode, claim: str) -> None:
    assert_refused(node, "increment n abc")
    assert_refused(node, "set-safe n abc 1")


@row("`set` without a key")
def a_key_is_required(node: MemoryNode, claim: str) -> None:
    assert_refused(node, "set")


@row("an unknown strategy in `create-db`")
def an_unknown_strategy_is_refused(node: MemoryNode, claim: str) -> None:
    assert_refused(node, "create-db new secret whatever")


@row("an unknown word after `debug`")
def an_unknown_word_is_refused(node: MemoryNode, claim: str) -> None:
    assert_refused(node, "debug whatever")


@row("a trailing `;` over WebSocket")
def a_trailing_semicolon_is_ignored(node: MemoryNode, claim: str) -> None:
    assert node.ws().ask("use-db d t;") == [OK]


@row("a leading space over WebSocket")
def a_leading_space_is_ignored(node: MemoryNode, claim: str) -> None:
    assert node.ws().ask(" use-db d t") == [OK]


def test_each_row_has_a_check() -> None:
    assert list(CLAIMS) == list(CHECKS)


@pytest.mark.parametrize("case", CHECKS)
def test_a_node_does_what_the_row_says(case: str) -> None:
    node = MemoryNode()
    node.admin("create-db d t")
    CHECKS[case](node, CLAIMS[case])
