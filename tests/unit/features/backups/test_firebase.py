"""The conversion of a Firebase export into entries."""

import gzip
import io
import json
from typing import Any
from urllib.parse import unquote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nuntwist.base.text import NotText
from nuntwist.features.backups import firebase
from nuntwist.features.backups.firebase import Conversion, WrongExport, read_export
from nuntwist.model.access.rules import parser
from nuntwist.model.access.rules.templates import Template
from nuntwist.model.json_values import parsed, to_json


def convert(
    text: str | bytes, *templates: str, rules: str | None = None, max_value: int = 1000
) -> tuple[dict[str, str], Conversion]:
    """Return the JSON text of each key, and the conversion."""
    checks = None if rules is None else parser.parse(rules)
    conversion = Conversion([Template(template) for template in templates], checks, max_value)
    export = read_export(io.BytesIO(text.encode() if isinstance(text, str) else text))
    entries = conversion.entries(export)
    return {
        entry.key.decode(): to_json(entry.value or b"").decode() for entry in entries
    }, conversion


@pytest.mark.parametrize(
    "value",
    [
        "123456789012345678901234567890",
        "1.10",
        "-0.0",
        "1E+300",
        "0.1234567890123456789012",
        '"42"',
        '"true"',
        '""',
        '"<Empty>"',
        r'"a\nb"',
        '"é😀; x"',
        '".priority"',
        "false",
        "{}",
        "[]",
        "[1,null,[]]",
        '{"b":9007199254740993,"a b":".value"}',
    ],
)
def test_values_survive_exactly(value: str) -> None:
    found, conversion = convert(f'{{\n  "k" : {value}\n}}\n', "k")
    assert found == {"k": value}
    assert (conversion.left_out.count, conversion.priorities) == (0, 0)


def test_array_indexes_become_key_segments_and_null_items_are_skipped() -> None:
    found, conversion = convert('[null, {"a": [null, 1, null, [null, 2]]}]', "{x}/a/{y}")
    assert found == {"1/a/1": "1", "1/a/3": "[null,2]"}
    assert conversion.left_out.count == 0


def test_priorities_are_dropped_at_every_depth() -> None:
    found, conversion = convert(
        """{".priority": 1, "m": {".priority": "x", "a": {".value": "5", ".priority": 2},
        "b": {"n": [{".priority": 3, ".value": 1.50}], "\\u002epriority": 4}}}""",
        "m/{id}",
    )
    assert found == {"m/a": '"5"', "m/b": '{"n":[1.50]}'}
    assert (conversion.priorities, conversion.left_out.count) == (5, 0)


def test_names_are_percent_encoded_without_collisions() -> None:
    names = {
        "a b": "a%20b",
        "a%20b": "a%2520b",
        "*": "%2A",
        "{x}": "%7Bx%7D",
        "é😀;,": "é😀;,",
        "a\u00a0\n": "a%C2%A0%0A",
        "a/b\\": "a%2Fb%5C",
        "$$token": "%24$token",
        "%2e": "%252e",
    }
    found, conversion = convert(json.dumps(dict.fromkeys(names, 1)), "{name}")
    assert list(found) == list(names.values())
    assert conversion.renamed == len(names) - 1
    assert convert('{"a b": {"c": 1}}', "a%20b/{x}")[0] == {"a%20b/c": "1"}


def test_a_longer_template_splits_its_subtree_out_of_the_value_of_a_shorter_one() -> None:
    rooms = {
        "a": {"name": "A", "log": {"1": "x", ".priority": 1}, "tags": [None, 1], ".priority": 1},
        "b": {"log": [None, "y"]},
        "c": {"log": "off", ".priority": 1},
        "d": [1, None, 2],
        "e": {".value": 7, ".priority": 1},
    }
    templates = "rooms/{r}/log/{id}", "rooms/{r}", "{any}/a"
    found, conversion = convert(json.dumps({"rooms": rooms}), *templates)
    assert found == {
        "rooms/a/log/1": '"x"',
        "rooms/a": '{"name":"A","tags":[null,1]}',
        "rooms/b/log/1": '"y"',
        "rooms/c": '{"log":"off"}',
        "rooms/d": "[1,null,2]",
        "rooms/e": "7",
    }
    assert (conversion.priorities, conversion.left_out.count) == (4, 0)


def test_data_that_cannot_become_a_key_is_skipped_and_reported() -> None:
    rules = """
        keys."n/{id}".schema = { type = "integer" }
        keys."online/{user}".ephemeral = true
    """
    text = b"""{"logs": {"a": 1}, "n": {"a": "x", "b": "y", "c": 1}, "online": {"ann": 1},
        "m": {"r": 1, "s": {".value": 1, ".priority": 1}, "t": {"ok": 1, "big": ["%b"], "": 1,
        "..": 1, "%b": 1, "inf": 1e999}}}""" % (b"x" * 997, b"n" * 257)
    found, conversion = convert(text, "m/{r}/{id}", "n/{id}", "online/{user}", rules=rules)
    assert found == {"n/c": "1", "m/t/ok": "1"}
    assert list(conversion.left_out.lines()) == [
        "/logs: it matches no template",
        '/n/a: the value breaks the rules for "n/{id}": it is not of type "integer"'
        " (and 1 more like it)",
        "/online/ann: the rules make this key ephemeral",
        "/m/r: it is a single value above m/{r}/{id} (and 1 more like it)",
        "/m/t/big: it is too large, with 1,001 bytes of 1,000 at most",
        "/m/t/: a name must have 1 to 256 bytes (and 1 more like it)",
        "/m/t/..: a key must not have a segment . or .. between its slashes",
        "/m/t/inf: a value may have 64 levels, and numbers in the range of a double",
    ]
    assert conversion.left_out.count == 11


@pytest.mark.parametrize(
    ("text", "path"),
    [('{"m": {"a": 1}, "m": {"b": 2}}', "/m"), ('{"m": {"a": 1, "\\u0061": null}}', "/m/a")],
)
def test_a_path_that_occurs_twice_is_refused(text: str, path: str) -> None:
    with pytest.raises(WrongExport, match=f"it has the path {path} twice"):
        convert(text, "m/{id}")


def test_data_that_the_node_would_overwrite_is_reported() -> None:
    rules = 'keys."p/{id}" = { owner = "by.id", created = "at", counts.stars = "stars/{id}/*" }'
    posts = {
        "complete": {"by": {"id": "ann"}, "at": 1, "stars": 17},
        "bare": {"at": None},
        "a": {"stars": {"ann": True}},
        "b": {"at": "2020-01-01"},
        "c": {"by": {"id": 7}},
    }
    found, conversion = convert(json.dumps({"p": posts}), "p/{id}", rules=rules)
    assert list(found) == ["p/complete", "p/bare"]
    assert list(conversion.left_out.lines()) == [
        '/p/a: the node would overwrite its field "stars", which is not a whole number',
        '/p/b: the node would overwrite its field "at", which is not a whole number',
        '/p/c: the node would overwrite its field "by.id", which is not a string',
    ]


def test_the_report_of_skipped_paths_is_cut_after_fifty_lines() -> None:
    _, conversion = convert(json.dumps({f"\x9b{n}": 1 for n in range(60)}), "k")
    lines = list(conversion.left_out.lines())
    assert (lines[0], lines[50:]) == ("/?0: it matches no template", ["and 10 more"])


def test_an_export_may_have_a_bom_be_gzipped_or_hold_a_single_value() -> None:
    text = b'\xef\xbb\xbf{"k": 1}\r\n'
    assert convert(text, "k")[0] == convert(gzip.compress(text), "k")[0] == {"k": "1"}
    found, conversion = convert(" null\n", "k")
    assert (found, conversion.left_out.count) == ({}, 0)
    assert list(convert("5", "k")[1].left_out.lines()) == ["/: it is a single value above k"]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (b"", "not one JSON value"),
        (b'{"k": 1', "not one JSON value"),
        (b'{"k": 1}\n{"k": 2}', "not one JSON value"),
        (b"[" * 1_000_000, "nested too deeply|not one JSON value"),
        (gzip.compress(b'{"k": 1}')[:-1], "compression is damaged"),
        (gzip.compress(b" " * (3 << 20)), "it has over 2097152 bytes"),
    ],
    ids=range(6),
)
def test_an_invalid_export_file_is_refused_with_the_reason(
    text: bytes, reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(firebase, "MAX_EXPORT", 2 << 20)
    with pytest.raises(WrongExport, match=reason):
        convert(text, "k")


@pytest.mark.parametrize("shift", range(4))
def test_the_encoding_is_checked_across_chunks(shift: int) -> None:
    text = f'{" " * shift}{{"k":\n"{"😀" * (1 << 19)}"\n}}'.encode()
    assert bytes(read_export(io.BytesIO(text))) == text.strip()
    with pytest.raises(NotText, match=r"is not UTF-8 text \(line 2\)"):
        read_export(io.BytesIO(text[:-4] + text[-3:]))


@pytest.mark.parametrize("end", [b"\0", b"\xc3", b"\xff}"])
def test_an_error_of_encoding_names_its_line_in_a_later_chunk(end: bytes) -> None:
    with pytest.raises(NotText, match=r"is not UTF-8 text \(line 1048579\)"):
        read_export(io.BytesIO(b"\n" * (2 + (1 << 20)) + end))


def test_only_the_paths_with_half_of_a_surrogate_pair_are_skipped() -> None:
    text = r"""{"a": {"1": "cut \ud83d", "2": {"x": ["\uDE00 cut"]}, "3": {"\ud83d": 1}},
        "b": {"\ud83d": 1, "\ud83e": 2}, "c": {"pair": "\ud83d\ude00", "text": "\\ud83d",
        "low": {".value": 1, ".priority": "\ud83d"}}}"""
    found, conversion = convert(text, "a/{id}", "b/{id}", "c/{id}")
    assert found == {"c/pair": '"😀"', "c/text": r'"\\ud83d"', "c/low": "1"}
    cause = r"a string has half of a surrogate pair (\ud83d), as when an emoji is cut in two"
    assert list(conversion.left_out.lines()) == [
        f"/a/1: {cause} (and 2 more like it)",
        rf"/b/\ud83d: {cause} (and 1 more like it)",
    ]


@pytest.mark.parametrize("inner", ["1", '{".value": 1}'])
def test_only_the_path_of_a_deep_value_is_skipped(inner: str) -> None:
    found, conversion = convert(
        f'{{"a": {"[" * 2_000}{inner}{"]" * 2_000}, "b": 1}}', "{id}", max_value=10_000
    )
    (line,) = conversion.left_out.lines()
    assert found == {"b": "1"}
    assert line.startswith("/a: ")
    assert "a value may have 64 levels" in line


def leaves(value: Any, path: tuple[str, ...]) -> list[tuple[tuple[str, ...], str]]:
    """Return the scalars of a tree with their paths, which is all that Firebase stores."""
    if isinstance(value, list):
        value = {str(index): item for index, item in enumerate(value)}
    if isinstance(value, dict):
        return [leaf for name, one in value.items() for leaf in leaves(one, (*path, name))]
    return [] if value is None else [(path, repr(value))]


NAMES = st.text("ab0 %*$/é", min_size=1, max_size=2)
TREES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(-1e300, 1e300) | st.text(max_size=4),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=3),
)


@given(st.dictionaries(NAMES, TREES), st.sets(st.sampled_from(["a/{y}", "{x}/0", "{x}/{y}/{z}"])))
def test_every_scalar_arrives_once_at_its_path(tree: Any, templates: set[str]) -> None:
    found, _ = convert(json.dumps(tree), "{x}", *sorted(templates), max_value=1 << 20)
    arrived = [
        leaf
        for key, text in found.items()
        for leaf in leaves(parsed(text.encode()), tuple(map(unquote, key.split("/"))))
    ]
    assert sorted(arrived) == sorted(leaves(tree, ()))
