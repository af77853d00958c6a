"""Whole numbers as integers, and the reports and refusals of likely mistakes in values."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, TypedDict

import pytest
from msgspec import Raw, Struct, json
from pydantic import BaseModel, Field

from nuntwist.client import Invalid, mistakes
from nuntwist.client.values import decode
from nuntwist.client.values.integers import MAX_ADDED_DIGITS, with_integers
from nuntwist.errors import CommandError
from nuntwist.features.jobs.signatures.arguments import Arguments
from nuntwist.features.jobs.signatures.results import ResultType
from nuntwist.model.access.rules.lint import warnings_of
from nuntwist.model.access.rules.parser import parse
from nuntwist.model.json_values import merge


@dataclass
class Plain:
    cents: int


class Tagged(Struct, tag=True):
    cents: int


class Keyed(TypedDict):
    cents: int


class Strict(BaseModel, strict=True):
    amount: int = Field(alias="cents")


class Ignoring(BaseModel, extra="ignore"):
    cents: int


class Allowing(BaseModel, extra="allow"):
    cents: int


def arguments_of(hint: Any) -> Arguments:
    def pay(context: object, bill: object) -> None: ...

    pay.__annotations__["bill"] = hint
    return Arguments(pay, by_name=False)


@pytest.mark.parametrize("kind", [Plain, Keyed, Strict, dict[str, int]])
@pytest.mark.parametrize(("text", "number"), [(b"300.0", 300), (b"3e2", 300), (b"1e30", 10**30)])
def test_a_whole_number_is_an_integer(kind: Any, text: bytes, number: int) -> None:
    exact = b'{"cents":%d}' % number
    assert decode("k", Raw(b'{"cents":%b}' % text), kind) == decode("k", Raw(exact), kind)
    value = {"cents": float(text)}
    assert bytes(ResultType(kind, "it").encode(value)) == exact
    assert arguments_of(kind).encode({"bill": value}) == b'{"bill":%b}' % exact


@pytest.mark.parametrize("text", [b"[1.0,1.5]", b'[1.0,"1"]', b"[1.0,true]", b"[1e999]"])
def test_nothing_else_is_an_integer(text: bytes) -> None:
    with pytest.raises(Invalid):
        decode("k", Raw(text), list[int])


def test_exponents_cannot_fill_the_memory() -> None:
    assert len(with_integers(json.encode([1e308] * 10_000)) or b"") < 2 * MAX_ADDED_DIGITS


@pytest.mark.parametrize("kind", [Plain, Tagged, Keyed, Strict, Ignoring, Allowing, Any])
def test_an_unknown_nested_argument_is_reported_unless_its_type_expects_it(kind: Any) -> None:
    bill = {"cents": 1, "privat": True, **({"type": "Tagged"} if kind is Tagged else {})}
    with mistakes.collected() as reports:
        arguments_of(list[kind]).decode(json.encode({"bill": [bill]}))
    expected = [] if kind in (Ignoring, Allowing, Any) else ["pay ignores 'bill.privat'"]
    assert [report.partition(" in ")[0] for report in reports] == expected


@pytest.mark.parametrize("patch", [b'{"fav.size":1}', b'{"fav.color":null}', b'{"fav.color":{}}'])
def test_a_merge_refuses_a_path(patch: bytes) -> None:
    with pytest.raises(CommandError, match="nest the field"):
        merge(b'{"me":{"fav":{"color":1}}}', b'{"me":%b}' % patch)


def test_a_merge_accepts_other_names_with_dots() -> None:
    stored = {"ann": {}, "ann.old": 1, "bob": 1}
    patch = {"ann.lee@example.com": 1, "ann.lee": {}, "ann.old": 2, "bob.txt": 1, "a.b": 1}
    assert json.decode(merge(json.encode(stored), json.encode(patch))) == stored | patch


def test_a_default_in_a_schema_causes_a_warning() -> None:
    rules = '[keys."a"]\nschema.type = "object"\nschema.properties.default.type = "integer"\n'
    assert warnings_of(parse(rules)) == []
    (warning,) = warnings_of(parse(rules + "schema.properties.default.default = 1"))
    assert "never applied" in warning
