"""The language of ``require``: its semantics, what it refuses, and the bounds of its cost."""

import json
from typing import Any

import pytest

from nuntwist.errors import CommandError
from nuntwist.model.access.rules import parser
from nuntwist.model.access.rules.expressions import (
    MAX_BUILT,
    MAX_STEPS,
    EvaluationError,
    Expression,
    OverBudgetError,
)
from tests.support.models.scope import PlainScope

OLD = {"n": 1, "yes": True, "text": "a\0é😀", "list": [1, [True]], "from": {"a": 1}, "big": 1e308}


def holds(text: str, new: Any = None, old: Any = OLD) -> bool:
    return Expression(text, {"id": 1}).holds(PlainScope(old, new))


@pytest.mark.parametrize(
    "text",
    [
        "1 == 1.0",
        "true != 1",
        "false != 0",
        "null != false",
        "'1' != 1",
        "old.yes != old.n",
        "old.list == [1.0, [true]]",
        "old.list != [1, [1]]",
        "old.list != [1]",
        "old['from'] == {'a': 1}",
        "old['from'] != {'a': true}",
        "{'a': null} != {'b': null}",
        "old.missing == null",
        "old.missing.deeper[0] == null",
        "old.text.upper == null",
        "old.__class__ == null",
        "old['te' + 'xt'] == old.text",
        "old.list['a' + ''] == null",
        "old.list[-1][0]",
        "old.list[0.0] == 1",
        "old.list[2] == null",
        "old.list[-3] == null",
        "1 in old.list",
        "true not in old.list",
        "'n' in old",
        "'é' in old.text",
        "len(old.text) == 4",
        "len(old.list) == 2",
        "len(old['from']) == 1",
        "0 < old.n <= 1",
        "not 0 < old.n < 1",
        "'a' < 'b'",
        "2 > 1.5 >= 1.5",
        "old.n + 1 - 3 == -1",
        "'a' + id == 'a7'",
        "[1] + [2] == [1, 2]",
        "true or 1 < null",
        "not (false and 1 < null)",
        "1 < null if false else true",
        "same({'a': 1, 'b': 2}, {'a': 1, 'c': 3}, ['b', 'c'])",
        "not same(old, {}, ['n'])",
        "not same({'a': 1}, {'a': true}, [])",
        "same(old, old, ['n']) and old.n == 1",
        "\n  true  # A comment ends with its line.\n  and not false",
    ],
)
def test_expressions_follow_the_semantics_of_json(text: str) -> None:
    assert holds(text)
    assert not holds(f"not ({text}\n)")


@pytest.mark.parametrize(
    "text",
    [
        "1",
        "old",
        "old.missing",
        "not old.missing",
        "old.n and true",
        "false or 'a'",
        "true if 1 else true",
        "null < 1",
        "true < 2",
        "'1' < 2",
        "[1] < [2]",
        "true + 1 == 2",
        "'a' + 1 == 'a1'",
        "'a' - 'a' == ''",
        "-true == -1",
        "old.big + old.big > 0",
        "1 not in null",
        "1 not in old",
        "1 not in 'a'",
        "len(null) == 0",
        "len(1) == 1",
        "old.list[true] != 0",
        "old.list[0.5] != 0",
        "old[0] != 0",
        "old.text[0] != 0",
        "same(null, null, [])",
        "same(old, old, 'n')",
        "same(old, old, [[]])",
        "get(null) == null",
        "after(1) == null",
        "count([]) == 0",
    ],
)
def test_a_value_of_the_wrong_kind_is_an_error(text: str) -> None:
    with pytest.raises(EvaluationError):
        holds(text)


@pytest.mark.parametrize(
    "text",
    [
        "__import__('os')",
        "old.text.upper()",
        "[x for x in old]",
        "lambda: 1",
        "(x := 1)",
        "'a' * 9",
        "9 ** 9",
        "1 / 0",
        "1 | 1",
        "~1",
        "+1",
        "old is null",
        "f'{me}'",
        "old[1:]",
        "True",
        "None",
        "b'a'",
        "1j",
        "...",
        "1e999",
        "9" * 400,
        "(1, 2)",
        "{1}",
        "{1: 2}",
        "{**old}",
        "{'a': 1, 'a': 2}",
        "[*old]",
        "len(*old)",
        "len(x=1)",
        "len()",
        "len",
        "me()",
        "true, true",
        "true] + [true",
        "true][0",
        "# true",
        "new.from",
        "a && b",
        "'\0'",
        "nwe",
        "'\\ud800'",
        "'\\d'",
        "await me",
        "true for x in old",
        "not " * 41 + "true",
        "(" * 2_000,
        "-" * 4_000 + "1",
        "1" + "+1" * 2_000,
        "old" + ".a" * 2_000,
        "true or " * 600 + "true",
    ],
    ids=lambda text: ascii(text[:20]),
)
def test_unsupported_syntax_is_refused_when_the_rules_are_set(text: str) -> None:
    with pytest.raises(CommandError, match=r'^\[keys."a/{id}"\] require: item 2, if: '):
        parser.parse(f'[keys."a/{{id}}"]\nrequire = ["true", {json.dumps(text)}]')


@pytest.mark.parametrize(
    ("template", "setting", "why"),
    [
        ("a", '[{ if = "true", mesage = "a" }]', "did you mean message?"),
        ("a", '[{ on = ["create"] }]', "if: this setting is missing"),
        ("a", '[{ if = "true", on = [] }]', "one or more of create"),
        ("a", '[{ if = "true", on = ["publish"] }]', "one or more of create"),
        ("a", '[{ if = "true", message = "a\\nb" }]', "one line"),
        ("a", "[true]", "must be a text"),
        ("a", '"olds == 1"', "did you mean old?"),
        ("a/{now}", '"true"', "now is a built-in name"),
        ("a/{count}", '"true"', "count is a built-in name"),
        ("a/{null}", '"true"', "null is a built-in name"),
    ],
)
def test_a_wrong_requirement_is_explained(template: str, setting: str, why: str) -> None:
    parser.parse(f'[keys."{template}"]')
    with pytest.raises(CommandError) as raised:
        parser.parse(f'[keys."{template}"]\nrequire = {setting}')
    assert why in str(raised.value)


@pytest.mark.parametrize(
    ("text", "roles"),
    [
        ("'a' in roles or 'b' not in roles or new == 'c'", {b"a", b"b"}),
        ("roles == ['a']", {b"a"}),
        ("new == 'c'", set()),
    ],
)
def test_an_expression_reports_the_roles_that_it_names(text: str, roles: set[bytes]) -> None:
    assert Expression(text, {}).roles == roles


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("old == new", [[0]] * 20_000),
        ("old == new", "a" * 1_000_000),
        ("old <= new", "a" * 1_000_000),
        ("1 not in new", [0] * 20_000),
        ("'ab' not in new", "a" * 60_000),
        ("new + new != null", "a" * 500_000),
        ("new + new != null", [0] * 500_000),
        ("same(old, new, [])", {str(at): 0 for at in range(10_000)}),
        ("same({}, {}, new)", ["a"] * 20_000),
        ("get(new) == null", "a" * 1_000_000),
        ("count(new) == 0", "a" * 1_000_000),
    ],
    ids=lambda one: one if isinstance(one, str) and len(one) < 30 else type(one).__name__,
)
def test_work_on_a_large_value_is_paid_from_a_shared_budget(text: str, value: Any) -> None:
    expression, scope = Expression(text, {}), PlainScope(value, value)
    assert expression.holds(scope)
    paid = MAX_STEPS - scope.steps
    assert paid > 20_000
    scope.steps = paid - 1
    with pytest.raises(OverBudgetError):
        expression.holds(scope)


def test_concatenation_beyond_the_length_limit_is_an_error() -> None:
    assert holds("new + new != ''", "a" * (MAX_BUILT // 2))
    with pytest.raises(EvaluationError, match="may have a length"):
        holds("new + new + 'a' != ''", "a" * (MAX_BUILT // 2))
