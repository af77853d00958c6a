"""Each refusal in the JSON dialect has the status that tells a client what to do."""

import json
from typing import Any

import pytest

from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.signed_tokens import NOW, node_with, signed


@pytest.mark.parametrize(
    "claims",
    [
        {"exp": NOW - 1},
        {"exp": None},
        {"exp": "soon"},
        {"nbf": NOW + 100},
        {"db": "other"},
        {"aud": "other"},
        {"sub": "all"},
        {"sub": None},
        {"permissions": "?"},
    ],
)
def test_a_token_with_invalid_claims_is_unauthorized(claims: dict[str, Any]) -> None:
    node, token = node_with(), signed(**claims)
    error = node.page().call("login", database="d", token=token)
    assert (error["code"], error["data"]["kind"]) == (401, "unauthorized")
    assert not error["message"].startswith(("unauthorized", "Invalid token"))
    for path in (b"keys/a1", b"events?watch=a1"):
        bearer = b"Authorization: Bearer " + token.encode()
        head = node.request(b"GET", "", b"/v1/db/d/" + path, bearer)[0].lower()
        assert head.split()[1] == b"401"
        assert b"www-authenticate: bearer" in head


@pytest.mark.parametrize("text", ["[", "[1,", "[]]", '"a', "1 2", "truth", '{"method":5,'])
def test_malformed_json_is_a_parse_error_however_it_begins(text: str) -> None:
    page = MemoryNode().page()
    page.send(text)
    assert [message["error"]["code"] for message in page.messages()] == [-32700]


@pytest.mark.parametrize(
    ("text", "code", "message"),
    [
        ("set-safe k 0 old", 409, "Invalid version!"),
        ("create-db d t", 409, "database already exists"),
        ("drop-user nobody", 404, "no such user: nobody"),
        ("set $connections 1", 403, "$connections cannot be changed"),
        ("remove $$token", 403, "$$token key cannot be removed"),
        ("set $conflicts_k_1 1", 403, "conflict keys cannot be changed"),
        ("set $$lifetime_k 1", 403, "the server alone writes"),
        pytest.param(f"create-db {'n' * 5_000} t", 413, "name too long", id="name"),
        pytest.param("set-permissions all r " + "a," * 1_000, 413, "permission list", id="list"),
    ],
)
def test_a_refused_classic_command_gets_the_matching_status(
    text: str, code: int, message: str
) -> None:
    node = MemoryNode()
    node.admin("create-db d tok", "use-db d tok", "set-safe k 5 new")
    page = node.page("d")
    page.call("command", text="auth nun nun-pwd")
    error = page.call("command", text=text)
    assert (error["code"], error["message"][: len(message)]) == (code, message)


@pytest.mark.parametrize(
    ("method", "params", "start"),
    [
        ("set", {"key": "k", "value": "cut \ud83d"}, "the key k: a string"),
        ("merge", {"value": {"\ud83d": 1}, "key": "k"}, "the key k: a string"),
        ("get", {"key": "k\ud83d"}, r"the key k\ud83d: a string"),
        (
            "transact",
            {"operations": [{"key": "a", "value": "😀"}, {"key": "b", "value": ["\ud83d"]}]},
            "the key b: a string",
        ),
        ("call", {"name": "f", "args": {"key": "\ud83d"}}, "a string"),
    ],
)
def test_half_of_a_surrogate_pair_is_named_with_its_key_and_the_id(
    method: str, params: dict[str, object], start: str
) -> None:
    page = MemoryNode().page()
    page.send(json.dumps({"method": method, "params": params, "id": "last"}))
    (response,) = page.messages()
    assert (response["id"], response["error"]["code"]) == ("last", -32700)
    assert response["error"]["message"].startswith(f"{start} has half of a surrogate pair")


def test_a_message_that_overflows_the_stack_is_too_deep() -> None:
    page = MemoryNode().page()
    page.send('{"id":7,"method":"set","params":{"key":"k","value":' + "[" * 900_000)
    (response,) = page.messages()
    assert response["id"] == 7
    assert "a value may have 64 levels" in response["error"]["message"]
