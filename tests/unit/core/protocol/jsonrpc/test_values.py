"""Values across both dialects, the JSON fast path, and invalid parameters."""

import json
from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from nuntwist.core.pipeline import fast_path_json
from nuntwist.testing import MemoryNode, client_frame

ODD = [
    "",
    "a\nb",
    "a;b;",
    "<Empty>",
    "042",
    "1E400",
    " 42",
    "42",
    "null",
    '"x"',
    '"\\ud800"',
    "\x7f",
]
TEXTS = st.sampled_from(ODD) | st.text() | st.text('[]{}",:\\ 019.eE-ntrue')
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(-1e308, 1e308) | TEXTS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3),
    max_leaves=6,
)
METHODS = MemoryNode().node.core.registry.methods
SET = '{"id":1,"method":"set","params":{"key":"k","value":%s}}'


def board() -> MemoryNode:
    node = MemoryNode()
    node.admin("create-db board tok")
    return node


@given(st.lists(VALUES, max_size=5))
@example(ODD)
def test_a_value_comes_back_and_is_one_line_for_classic_clients(values: list[Any]) -> None:
    node = board()
    page, line = node.page("board"), node.admin("use-db board tok")
    for value in values:
        page.call("set", key="k", value=value)
        assert json.dumps(page.call("get", key="k")["value"]) == json.dumps(value)
        text, closing, _ = line.ask("get k").split("\n")
        assert (text != "value <Empty>", closing) == (True, "ok ")
        if not text.endswith(";"):
            line.ask("set copy " + text.removeprefix("value "))
            assert page.call("get", key="copy")["value"] == value


@given(TEXTS.filter(lambda text: "\n" not in text and not text.endswith((";", "\r"))))
@example("[1,\r2]")
def test_a_classic_text_is_a_string_or_the_value_that_it_spells(text: str) -> None:
    node = board()
    node.admin("use-db board tok", f"set k {text}")
    (response,) = node.page("board").ask('{"id":1,"method":"get","params":{"key":"k"}}')
    value = json.loads(response)["result"]["value"]
    assert "\r" not in response
    assert value == text or (text == text.strip() and value == json.loads(text))


EXACT = ["12345678901234567", "0.10000000000000001", "1.50", "1e2", "-0", "1" + "0" * 308]
EXACT += ["[" * 64 + "]" * 64, '["\\\\","\\"' + "[" * 200 + '"]', "0." + "1" * 400]
NO_VALUES = ["042", "1E400", "NaN", '"\\ud800"', "[" * 65 + "]" * 65, "-" + "9" * 309, "[" * 5000]


@pytest.mark.parametrize("text", EXACT, ids=lambda text: text[:20])
def test_a_value_is_stored_as_it_was_sent(text: str) -> None:
    node = board()
    page = node.page("board")
    page.send(SET % f" {text} ")
    assert node.admin("use-db board tok").ask("get k") == f"value {text}\nok \n"
    assert f'"value":{text},' in page.ask('{"id":1,"method":"get","params":{"key":"k"}}')[0]


@pytest.mark.parametrize("text", NO_VALUES, ids=lambda text: text[:20])
def test_invalid_json_is_refused_as_a_value_and_read_as_a_string(text: str) -> None:
    node = board()
    node.admin("use-db board tok", f"set k {text}")
    page = node.page("board")
    for method in ("set", "merge", "publish"):
        response = json.loads(page.ask(SET.replace("set", method) % text)[0])
        assert (response["id"], response["error"]["data"]["kind"]) == (1, "invalid")
    assert page.call("get", key="k")["value"] == text


def assert_both_paths_agree(run: Callable[[bool], object]) -> None:
    """Compare what a function returns with the fast path and without it."""
    fast = run(True)
    with mock.patch.object(fast_path_json, "run", lambda pipeline, client, lines, at, stop: at):
        assert run(False) == fast


ODD_KEYS = [
    "",
    "a b",
    "a*",
    "*",
    "a*b",
    "$a",
    "a$",
    "x" * 5000,
    "a\x7f",
    "a\x1f",
    "100%",
    "\xa0",
    "a\x85",
    "a\u2028",
    "a\u3000b",
    "a\u200b",
    "a\ufeff",
    ".",
    "..",
    ".a",
    "a/..",
    "a/./b",
    "a/.b",
    "%2e%2e",
    "a/%2E./b",
    "a/%2e",
    "a%2e",
    "a\\b",
    "a\\..\\b",
    "a/..\\b",
    "a\\.",
    "..\\a",
]
KEYS = st.sampled_from(["a", "b", "é"]) | st.sampled_from(ODD_KEYS)
MORE = st.sampled_from([{}, {}, {}, {"ttl_ms": 5}, {"if_exists": False}])


@given(
    st.lists(st.tuples(st.sampled_from(["set", "set", "remove"]), KEYS, VALUES, MORE), max_size=8)
)
@example([("set", key, 1, {}) for key in ODD_KEYS])
def test_the_fast_path_matches_the_general_path(writes: list[Any]) -> None:
    def run(is_fast: bool) -> object:
        node = board()
        page, watcher = node.page("board"), node.page("board")
        watcher.call("watch", patterns=["a*"])
        requests: list[Any] = [
            {"id": 1 + at, "method": method, "params": {"key": key, "value": value, **more}}
            for at, (method, key, value, more) in enumerate([("set", "a", 1, {}), *writes])
        ]
        for one in requests:
            if one["method"] == "remove":
                del one["params"]["value"]
        frames = [client_frame(json.dumps(request).encode()) for request in requests]
        for data in (b"".join(frames), *frames):
            page.deliver(data)
        assert bool(node.core.counters.sets) == is_fast
        return page.taken(), watcher.taken(), list(node.oplog.read(0))

    assert_both_paths_agree(run)


@pytest.mark.parametrize("lifetime", [{"ttl_ms": 5_000}, {"ephemeral": True}])
def test_the_fast_path_matches_the_general_path_for_a_key_with_a_lifetime(
    lifetime: dict[str, Any],
) -> None:
    def run(is_fast: bool) -> object:
        node = board()
        page = node.page("board", session="secret")
        for key in ("replaced", "kept"):
            page.call("set", key=key, value=1, **lifetime)
        responses = [
            page.call("set", key=key, value=2) for key in ("plain", "replaced", "replaced")
        ]
        page.close()
        node.clock.advance(60.0)
        left = node.page("board").call("get", pattern="*")["entries"]
        assert [entry["key"] for entry in left] == ["plain", "replaced"]
        assert bool(node.core.counters.sets) == is_fast
        return responses, list(node.oplog.read(0))

    assert_both_paths_agree(run)


NUMBERS = st.sampled_from([0, 1, 2, 3, 4, 65, 67])


@given(st.lists(st.tuples(st.sampled_from("abc"), NUMBERS, NUMBERS), max_size=8))
def test_the_fast_path_matches_for_numbered_writes_with_a_watch_and_permissions(
    writes: list[Any],
) -> None:
    def run(is_fast: bool) -> object:
        node = board()
        node.admin("use-db board tok", "set-permissions all rw a*|rw b*")
        page = node.page("board", session="secret")
        page.call("watch", patterns=["a*"])
        responses = [
            page.call("set", key=key, value=at, once=once, answered=answered, again=False)
            for at, (key, once, answered) in enumerate([("a", 1, 0), ("a", 2, 0), *writes])
        ]
        assert bool(node.core.counters.sets) == is_fast
        return responses, page.notifications, list(node.oplog.read(0))

    assert_both_paths_agree(run)


def test_numbered_writes_that_come_together_store_their_session_once() -> None:
    node = board()
    page = node.page("board", session="secret")
    page.call("set", key="k", value=1, once=1)
    page.call("watch", patterns=["k"])
    before = node.oplog.last.index
    text = b'{"id":%d,"method":"set","params":{"key":"k","value":%d,"once":%d}}'
    frames = b"".join(client_frame(text % (at, at, at)) for at in (2, 3, 4, 3))
    page.deliver(frames)
    changed, *responses = page.messages()
    assert changed["params"]["changes"] == [{"key": "k", "value": 4, **responses[2]["result"]}]
    assert responses[1] == responses[3]
    again = node.page("board", session="secret")
    again.deliver(frames)
    assert again.messages() == responses
    assert [len(record) for record in node.oplog.read(before)] == [4]


@pytest.mark.parametrize("method", METHODS)
def test_bad_parameters_are_an_error_and_nothing_else(method: str) -> None:
    good: dict[str, Any] = {
        "key": "k",
        "value": {},
        "patterns": ["k"],
        "text": "ping",
    }
    good |= {"database": "board", "token": "tok", "operations": [{"key": "k", "value": 1}]}
    bad = [
        None,
        -1,
        2**70,
        1.5,
        "",
        "a b\n",
        "$$token",
        "\ud800",
        "x" * 5000,
        [["$$*"]],
        ["$$*"],
        {},
    ]
    node, fields = board(), METHODS[method].params.__struct_fields__
    page, refused = node.page("board", session="s"), 0
    for name in (*fields, "unknown"):
        for value in bad:
            params = {field: good[field] for field in fields if field in good} | {name: value}
            before = node.oplog.last
            page.send(json.dumps({"id": 1, "method": method, "params": params}))
            (response,) = [message for message in page.messages() if "id" in message]
            if "error" in response:
                refused += 1
                assert response["error"]["code"] in (-32700, -32602, 400, 401, 403, 404, 409, 413)
                assert node.oplog.last == before
    # The unknown parameter accounts for len(bad) refusals. If the method has parameters, at least
    # one bad value for them must be refused too.
    assert refused > len(bad) if fields else refused == len(bad)
    assert page.call("get", key="none") == {}
