"""The rules in docs/guide/firebase.md allow the same as the Firebase rules shown beside them."""

import json
import re
from typing import Any

from nuntwist.testing import PageConnection
from tests.support.documents import ROOT, block, blocks
from tests.support.memory_nodes.providers import Scene, jwk, token
from tests.support.memory_nodes.rules import site_with_functions

GUIDE = ROOT / "docs/guide/firebase.md"
RULES = "\n".join(blocks(GUIDE, "toml"))
ANN, BOB = "firebase:ann", "firebase:bob"


def chat() -> tuple[Scene, PageConnection, PageConnection, PageConnection]:
    """Return the chat and three clients: Ann, Bob (with the claim ``admin``) and a guest."""
    scene = Scene(RULES)
    (address,) = re.findall(r'jwks_uri = "+\n?([^"]+)"', RULES)
    scene.web.documents[address] = {"keys": [jwk("a")]}
    issuer = {"iss": "https://securetoken.google.com/PROJECT", "aud": "PROJECT"}
    tokens = token(**issuer, sub="ann"), token(**issuer, sub="bob", admin=True), None
    pages = [scene.node.page() for _ in tokens]
    for page, text, user in zip(pages, tokens, (ANN, BOB, "anon:"), strict=True):
        login = {"token": text} if text else {}
        assert page.call("login", database="d", **login)["user"].startswith(user)
    return scene, pages[0], pages[1], pages[2]


def check(*steps: tuple[PageConnection, str, dict[str, Any], str]) -> None:
    """Make calls in order. Each must end with ``ok``, or with the given kind of error."""
    for page, method, params, expected in steps:
        response = page.call(method, **params)
        assert (response["data"]["kind"] if "code" in response else "ok") == expected, (
            params,
            response,
        )


def test_every_term_in_the_translation_table_occurs_in_the_rules_of_the_guide() -> None:
    table = GUIDE.read_text().partition("| in Firebase | here | note |")[2].partition("\n\n")[0]
    cells = [row.split("|")[2] for row in table.strip().splitlines()]
    terms = re.findall(r"`(.+?)`", "".join(cells))
    assert len(terms) > 20
    assert [term for term in terms if term not in RULES] == []


def test_both_sets_of_rules_cover_the_same_paths() -> None:
    theirs = block(GUIDE, "json", "Translate the rules")
    assert list(json.loads(theirs)["rules"]) == re.findall(r'^\[keys\."(\w+)', RULES, re.MULTILINE)


def test_the_rules_protect_users_visits_seats_and_presence() -> None:
    _, ann, bob, guest = chat()
    check(
        (ann, "set", {"key": f"users/{ANN}", "value": {"name": "Ann", "a": None, "b": []}}, "ok"),
        (ann, "set", {"key": f"users/{ANN}", "value": {"name": "n" * 41}}, "invalid"),
        (bob, "set", {"key": f"users/{ANN}", "value": {"name": "Bob"}}, "forbidden"),
        (bob, "merge", {"key": f"users/{BOB}", "value": {"name": "Bob"}}, "not_found"),
        (bob, "get", {"pattern": "users/*"}, "ok"),
        (guest, "get", {"key": f"users/{ANN}"}, "forbidden"),
        (ann, "increment", {"key": "visits"}, "ok"),
        (bob, "increment", {"key": "visits"}, "ok"),
        (bob, "increment", {"key": "visits", "by": 2}, "forbidden"),
        (guest, "increment", {"key": "visits"}, "forbidden"),
        (guest, "get", {"key": "visits"}, "ok"),
        (ann, "set", {"key": "seats/1", "value": BOB}, "forbidden"),
        (bob, "set", {"key": "seats/1", "value": BOB}, "ok"),
        (ann, "set", {"key": "seats/1", "value": ANN}, "forbidden"),
        (ann, "remove", {"key": "seats/1"}, "forbidden"),
        (ann, "set", {"key": "seats/2", "value": ANN}, "ok"),
        (bob, "remove", {"key": "seats/2"}, "ok"),
        (ann, "set", {"key": f"online/{ANN}/tab", "value": True}, "ok"),
        (ann, "set", {"key": f"online/{BOB}/tab", "value": True}, "forbidden"),
        (guest, "get", {"pattern": "online/*"}, "ok"),
    )


def test_the_rules_protect_rooms_members_and_messages() -> None:
    scene, ann, bob, guest = chat()
    one, hello = {"key": "messages/r/1"}, {"value": {"text": "Hello"}}
    check(
        (ann, "set", {"key": "rooms/r", "value": {"admin": BOB}}, "forbidden"),
        (ann, "set", {"key": "rooms/r", "value": {"admin": ANN}}, "ok"),
        (bob, "set", {"key": "rooms/r", "value": {"admin": BOB}}, "forbidden"),
        (guest, "get", {"key": "rooms/r"}, "ok"),
        (ann, "get", {"key": "rooms/r/topic"}, "forbidden"),
        (ann, "set", {"key": "rooms/r/topic", "value": {"admin": ANN}}, "forbidden"),
        (bob, "set", {"key": f"members/r/{BOB}", "value": True}, "forbidden"),
        (bob, "get", {"pattern": "messages/r/*"}, "forbidden"),
        (bob, "set", one | hello, "forbidden"),
        (ann, "set", {"key": f"members/r/{ANN}", "value": True}, "ok"),
        (ann, "set", {"key": f"members/r/{BOB}", "value": True}, "ok"),
        (bob, "remove", {"key": f"members/r/{ANN}"}, "forbidden"),
        (bob, "set", one | {"value": {"text": "Hello", "other": 1}}, "invalid"),
        (bob, "set", one | hello, "ok"),
        (bob, "set", one | hello, "ok"),
        (ann, "set", one | hello, "forbidden"),
        (ann, "set", {"key": "messages/r/2"} | hello, "ok"),
        (bob, "remove", {"key": "messages/r/2"}, "forbidden"),
        (bob, "get", {"pattern": "messages/r/*", "order_by": "at"}, "ok"),
        (bob, "get", {"pattern": "messages/r/*", "order_by": "text"}, "forbidden"),
        (bob, "get", {"pattern": "messages/*"}, "forbidden"),
    )
    scene.advance(600)
    check(
        (bob, "set", one | hello, "forbidden"),
        (bob, "remove", {"pattern": "messages/r/*"}, "forbidden"),
        (ann, "remove", {"pattern": "messages/r/*"}, "ok"),
    )


def test_the_functions_close_a_room_and_count_the_users() -> None:
    without_provider = RULES[RULES.index("[keys.") :]
    code = block(GUIDE, "python", "Translate the Cloud Functions")
    site = site_with_functions(rules=without_provider, code=code)
    site.set({"rooms/r": {"admin": "signed:ann"}, "users/a": {"name": "Ann"}})
    site.set({f"members/r/{number}": True for number in range(1001)})
    site.set({"messages/r/1": {"text": "Bye"}})
    closing = {"name": "close_room", "args": {"room": "r"}}
    check(
        (site.visitor("bob"), "call", closing, "forbidden"),
        (site.visitor("ann"), "call", closing, "ok"),
    )
    site.node.clock.advance(1)
    site.node.run_threads()
    assert site.value("members/r/999") is None
    assert site.value("messages/r/1") is None
    site.node.clock.advance(3610)
    site.node.run_threads()
    assert site.node.page("d", "t").call("get", key="statistics/users")["value"] == 1
