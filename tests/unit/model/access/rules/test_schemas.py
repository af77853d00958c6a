"""The cost of schema validation is bounded for every schema and value."""

import re
from functools import reduce
from typing import Any

import jsonschema_rs
import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.logger import capturedLogs, formatEvent

from nuntwist.base.log_entry import SET
from nuntwist.model.access.rules.parser import stored_form
from nuntwist.model.access.rules.schemas import MAX_REGEX, compile_schema
from nuntwist.model.database import RULES_KEY
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.rules import refused, token_of
from tests.support.memory_sets.deployments import Deployment
from tests.support.memory_sets.deployments import deployment as deployment

DRAFT_7 = "http://json-schema.org/draft-07/schema#"
TREES = """
[keys."trees/{id}"]
write = "anyone"
publish = "anyone"
schema.oneOf = [
    { required = ["a"], properties.children.items."$ref" = "#" },
    { required = ["b"], properties.children.items."$ref" = "#" },
]
[keys."notes/{id}"]
write = "anyone"
schema.type = "string"
"""
DOUBLING = {f"d{n}": {"allOf": [{"$ref": f"#/$defs/d{n + 1}"}] * 2} for n in range(8)} | {"d8": {}}


@pytest.mark.parametrize(
    ("schema", "why"),
    [
        ({"items": {"$ref": "#"}}, "cycle"),
        ({"$anchor": "a", "items": {"$ref": "#a"}}, "cycle"),
        ({"$id": "https://a.example/s", "items": {"$ref": "s"}}, "cycle"),
        ({"$id": "urn:a:b", "items": {"$ref": "#"}}, "cycle"),
        ({"$schema": DRAFT_7, "dependencies": {"a": {"items": [{"$ref": "#"}]}}}, "cycle"),
        ({"$ref": "#/x/a%20b", "x": {"a b": {"items": {"$ref": "#"}}}}, "cycle"),
        ({"$dynamicAnchor": "a", "items": {"$dynamicRef": "#a"}}, "$dynamicRef"),
        ({"$ref": "https://json-schema.org/draft/2020-12/schema"}, "another document"),
        ({"items": {"unevaluatedProperties": False}}, "unevaluatedProperties"),
        (reduce(lambda inner, _: {"anyOf": [inner]}, range(100), dict[str, Any]()), "too deeply"),
        ({"unevaluatedItems": False}, "unevaluatedItems"),
        ({"$ref": "#/$defs/d0", "$defs": DOUBLING}, "over 200"),
        ({"properties": {str(n): {} for n in range(200)}}, "over 200"),
    ],
)
def test_a_schema_without_a_bound_is_recognised(schema: dict[str, Any], why: str) -> None:
    assert why in compile_schema(schema).unbounded


NUMBER = {"type": "number"}
SCHEMAS: list[dict[str, Any]] = [
    {"properties": {"$ref": NUMBER, "unevaluatedItems": NUMBER, "a": {"const": {"$ref": "#"}}}},
    {"items": {"$ref": "#/$defs/a~1b", "minimum": 1}, "$defs": {"a/b": NUMBER}},
    {"$schema": DRAFT_7, "items": {"$ref": "#/definitions/a", "minimum": 1}}
    | {"definitions": {"a": NUMBER}},
    {"$schema": DRAFT_7, "$ref": "#/definitions/a", "definitions": {"a": {"items": [NUMBER]}}},
    {"anyOf": [NUMBER, {"type": "null"}], "properties": {"a": {"$ref": "#/anyOf/0"}}},
    {"oneOf": [NUMBER, {"minimum": 1}], "anyOf": [{"type": "array"}, NUMBER], "allOf": [True]},
    {"items": {"$ref": "inner"}, "$defs": {"n": False, "i": {"$id": "inner", "$ref": "#/$defs/n",
        "$defs": {"n": NUMBER}}}},
    {"prefixItems": [{"$ref": "#n"}, {"$ref": "#n"}], "$defs": {"a": {"$anchor": "n", **NUMBER}}},
    {"if": {"type": "array"}, "then": {"contains": NUMBER}, "else": {"not": {"oneOf": [NUMBER]}}},
    {"uniqueItems": True, "items": {"uniqueItems": False}},
]  # fmt: skip
COMPILED = [(compile_schema(one), jsonschema_rs.validator_for(one)) for one in SCHEMAS]
VALUES = st.recursive(
    st.sampled_from([None, True, False, 0, 1, 1.0, 1.5, "a", "1"]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from("ab"), inner),
    max_leaves=5,
)


@given(st.lists(VALUES, min_size=1, max_size=5))
def test_the_compiled_schema_accepts_the_same_values_as_the_original(values: list[Any]) -> None:
    for compiled, library in COMPILED:
        assert compiled.unbounded == ""
        for value in (values, *values):
            assert (compiled.failure(value) is None) == library.is_valid(value)


@pytest.mark.parametrize(
    ("items", "is_unique"),
    [([[1], [1.0]], False), ([{"a": 1, "b": 2}, {"b": 2, "a": 1}], False), ([1, True, "1"], True)],
)
def test_items_are_compared_as_json_values(items: list[Any], is_unique: bool) -> None:
    assert (compile_schema({"uniqueItems": True}).failure(items) is None) == is_unique


@pytest.mark.parametrize(("keyword", "many"), [("anyOf", "any"), ("oneOf", "exactly one")])
def test_an_error_names_a_union_and_not_its_branches(keyword: str, many: str) -> None:
    union = {keyword: [{"type": "null"}, {"type": "array", "items": {"enum": ["a", "b"]}}]}
    assert compile_schema({"properties": {"tags": union}}).failure({"tags": [1] * 3_000}) == (
        "/tags",
        f"it is not valid under {many} of the schemas listed in '{keyword}'",
    )


def test_a_value_with_the_format_regex_has_a_length_limit() -> None:
    failure = compile_schema({"format": "regex"}).failure
    assert failure("a" * MAX_REGEX) is None
    assert failure("(") is not None
    assert failure("a" * (MAX_REGEX + 1)) is not None


def test_new_rules_with_an_unbounded_schema_are_refused(deployment: Deployment) -> None:
    response = deployment.call(deployment.admin, "set_rules", text=TREES)
    assert re.fullmatch(r'\[keys."trees/{id}"\] schema: .* form a cycle', response["message"])


def test_a_stored_unbounded_schema_denies_visitors_writes_to_its_template(
    deployment: Deployment,
) -> None:
    node, call = deployment.primary.node, deployment.call
    with capturedLogs() as events:
        node.core.pipeline.state.change(
            node.core.catalogue.by_name[b"d"], SET, RULES_KEY, stored_form(TREES)
        )
        deployment.wait()
        ann, back_end = deployment.page(token_of("ann")), deployment.page("t")
        tree: Any = 1
        for _ in range(25):
            tree = {"a": 1, "children": [tree]}
        for method, action in (("set", "write"), ("publish", "publish")):
            response = call(ann, method, key="trees/1", value=tree)
            assert refused(response) == ("forbidden", "trees/{id}", action)
    lines = [line for line in map(formatEvent, events) if "trees/{id}" in line]
    assert len(lines) == (1 if deployment.nodes is None else 3)
    assert "its references form a cycle" in lines[0]
    assert "version" in call(ann, "set", key="notes/1", value="a")
    assert kind(call(ann, "set", key="notes/1", value=1)) == "invalid"
    assert "version" in call(back_end, "set", key="trees/1", value={"a": 1})
    assert kind(call(back_end, "set", key="trees/1", value={})) == "invalid"


@pytest.mark.parametrize(
    ("items", "usual", "costly"),
    [
        (f"enum = {list(range(50))}", [1] * 2_000, [1e-308] * 100),
        (
            'type = "number", minimum = 0, maximum = 1',
            [0.1234567890123456] * 3_000,
            [1e-308] * 2_000,
        ),
        (
            "oneOf = [" + ",".join(f'{{const="{n}"}}' for n in range(99)) + "]",
            ["1"] * 999,
            ["1"] * 9_999,
        ),
    ],
    ids=["enum", "bounds", "union"],
)
def test_a_value_that_takes_too_many_steps_is_refused(
    deployment: Deployment, items: str, usual: list[Any], costly: list[Any]
) -> None:
    deployment.set_rules(
        f'[keys.a]\nwrite = "anyone"\nschema.type = "array"\nschema.items = {{ {items} }}'
    )
    ann = deployment.page(token_of("ann"))
    assert "version" in deployment.call(ann, "set", key="a", value=usual)
    assert "too long to check" in deployment.call(ann, "set", key="a", value=costly)["message"]
