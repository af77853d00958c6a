"""Permissions grant no more than they say: exact keys, lifetimes, listings, documented lists."""

import re
from pathlib import Path
from typing import Any

import pytest

from nuntwist.testing import MemoryNode

ROOT = Path(__file__).parents[4]
GUIDES = [
    ROOT / "README.md",
    *ROOT.glob("examples/*.*"),
    *ROOT.glob("examples/pages/*"),
    *ROOT.glob("examples/programs/*.py"),
    *ROOT.glob("docs/guide/*.md"),
]
GUIDES.append(ROOT / "docs/reference/commands.md")
RECIPE = re.compile(r'(?:set-permissions \w+ |"permissions": ")([rwixla]+ [^"`\n]+)')
KEYS = ("players/ana", "players/anabel", "players/ana/score", "private/players/ana")


def limited(rights: str) -> MemoryNode:
    node = MemoryNode()
    node.admin("create-db d tok", "use-db d tok", *(f"set {key} 1" for key in KEYS))
    assert node.admin("use-db d tok").ask(f"set-permissions all {rights}") == "ok \n"
    return node


def test_a_pattern_with_an_equals_sign_matches_exactly_one_key() -> None:
    node = limited("rwixl =players/ana")
    page, line = node.page("d"), node.tcp()
    line.ask("use-db d tok")
    assert line.ask("keys") == "keys ,players/ana\nok \n"
    assert [one["key"] for one in page.call("get", pattern="play*")["entries"]] == ["players/ana"]
    assert page.call("watch", patterns=["private/*"])["code"] == 403
    assert "denied" in line.ask("watch players/ana*")
    for key in (*KEYS, "=players/ana"):
        is_other = key != "players/ana"
        for command in ("get {}", "watch {}", "set {} 2", "increment {}", "remove {}"):
            assert ("denied" in line.ask(command.format(key))) == is_other
        assert ("code" in page.call("set", key=key, value=3)) == is_other
        assert ("code" in page.call("get", key=key)) == is_other


def test_the_exact_form_does_not_open_a_watch_of_a_prefix() -> None:
    line = limited("r =players/*").tcp()
    line.ask("use-db d tok")
    assert "denied" in line.ask("watch players/*")


@pytest.mark.parametrize("end", [{"ttl_ms": 1}, {"ephemeral": True}])
@pytest.mark.parametrize("op", ["set", "merge", "increment"])
def test_a_lifetime_needs_the_right_to_remove(op: str, end: dict[str, Any]) -> None:
    node = limited("rwi players/*|x =players/ana")
    page = node.page("d", session="secret")
    write = {"key": "players/anabel", **({"by": 2} if op == "increment" else {"value": {}}), **end}
    assert page.call(op, **write)["code"] == 403
    assert page.call("transaction", operations=[{"op": op, **write}])["code"] == 403
    assert "version" in page.call(op, **write | {"key": "players/ana"})
    page.close()
    node.clock.advance(30.0)
    left = node.page("d").call("get", pattern="players/*")["entries"]
    assert [one["key"] for one in left] == ["players/ana/score", "players/anabel"]


def test_a_ttl_over_http_needs_the_right_to_remove() -> None:
    path = b"/v1/db/d/keys/players/ana?ttl_ms=1&token=tok"
    assert limited("rw players/*").request(b"PUT", "2", path)[0].split()[1] == b"403"


def test_permission_lists_in_the_guides_expose_no_unintended_keys() -> None:
    recipes = [one for path in GUIDES for one in RECIPE.findall(path.read_text())]
    # The guide to NunDB's clients shows on purpose how to let a user list all names, as NunDB does.
    recipes.remove("l *")
    assert len(recipes) >= 5
    for recipe in recipes:
        for group in recipe.split("|"):
            for pattern in group.partition(" ")[2].split(","):
                assert re.fullmatch(r"=[^*]+|[^*]+/\*", pattern), recipe
        line = limited(recipe).tcp()
        listed = line.ask("use-db d tok\nkeys")
        assert "keys " in listed
        assert "private" not in listed, recipe
        assert "anabel" not in listed, recipe
