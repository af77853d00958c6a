"""New rules are refused if their schema contains a part that validation would ignore."""

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.base.log_entry import SET
from nuntwist.errors import CommandError
from nuntwist.model.access.rules.parser import parse, stored_form
from nuntwist.model.database import RULES_KEY
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.rules import Site

DRAFT_4 = '"$schema" = "http://json-schema.org/draft-04/schema#"'
DRAFT_7 = '"$schema" = "http://json-schema.org/draft-07/schema#"'


def rules(schema: str) -> str:
    return f'[keys.a]\nwrite = "anyone"\nschema = {{ {schema} }}'


@pytest.mark.parametrize(
    ("schema", "why"),
    [
        ('type = "string", maxlength = 3', "at /, maxlength .* did you mean maxLength?"),
        ("properties.a.items.anyOf = [{ requried = [] }]", "/properties/a/items/anyOf/0, requ"),
        ('"$ref" = "#/$defs/a", "$defs".a.nullable = true', "defs/a, nullable"),
        ('"$ref" = "#/default", default.max = 1', "/default, max"),
        ('format = "emial"', "did you mean email?"),
        (f'{DRAFT_4}, format = "json-pointer"', "does not have the format"),
        ('type = "array", maxLength = 3', "only to the type string; did you mean maxItems?"),
        ('type = "string", not.minimum = 3', "/not, minimum .* did you mean minLength?"),
        ('allOf = [{ type = "integer" }, { pattern = "a" }]', "/allOf/1, pattern"),
        ('"$ref" = "#/$defs/a", "$defs".a.type = "null", maximum = 1', "type number"),
        ("propertyNames.maximum = 3", "type number"),
        ("then.maximum = 3", "needs if"),
        ("if.maximum = 3", "needs then or else"),
        ("maxContains = 3", "needs contains"),
        ("items = {}, additionalItems = false", "needs a list"),
        (f"{DRAFT_7}, items = {{}}, additionalItems = false", "needs a list"),
        (f"{DRAFT_7}, prefixItems = [false]", "does not have it"),
        (f"{DRAFT_4}, const = 1", "does not have it"),
        (
            f'{DRAFT_7}, "$ref" = "#/definitions/a", definitions.a = {{}}, not."$ref" = "#"',
            "beside",
        ),
        (f"items = {{ {DRAFT_7} }}", "only the whole schema"),
        ('"$schema" = "https://a.example/mine", maximum = 1', "schema"),
        ('"$schema" = "https://json-schema.org/draft/2020-12/meta/core"', "a whole draft"),
        ('"$defs".a.type = "string"', "definitions would be ignored"),
        ('type = "string", "$ref" = "#/$defs/a", "$defs".a.maxItems = 1', "mean maxLength?"),
        ('anyOf = [{ type = "string" }, { type = "null" }], maxItems = 1', "mean maxLength?"),
        ("properties = { a = {}, additionalProperties = false }", "beside properties"),
        ("contains.const = 1, minContains = 0", "needs maxContains"),
        ("properties.a.readOnly = true", "only as a description"),
        ('contentEncoding = "base64"', "only as a description"),
    ],
)
def test_a_keyword_that_would_be_ignored_is_refused(schema: str, why: str) -> None:
    with pytest.raises(CommandError, match=why):
        parse(rules(schema))


@pytest.mark.parametrize(
    "schema",
    [
        'title = "a", default = { any = 1 }, "$comment" = "b", const = { other = 1 }',
        'type = ["string", "integer"], maxLength = 3, maximum = 3, format = "uuid"',
        'type = "object", properties.maxlength.type = "string", "$defs".a."$ref" = "#/$defs/a"',
        'anyOf = [{ type = "string", maxLength = 1 }, { type = "array", maxItems = 1 }]',
        f'{DRAFT_7}, type = "array", items = [{{}}], additionalItems = false',
        'type = "number", oneOf = [{ type = "string" }, { const = 1 }, true], maximum = 1',
        'type = "object", properties.required.type = "boolean", properties.secret = false',
    ],
)
def test_effective_and_descriptive_keywords_are_accepted(schema: str) -> None:
    parse(rules(schema))


@pytest.mark.parametrize("draft", ["", f"{DRAFT_7},"])
def test_dependencies_are_checked_in_every_draft(draft: str) -> None:
    (rule,) = parse(rules(f'{draft} type = "object", dependencies.a = ["b"]')).keys
    assert rule.schema is not None
    assert rule.schema.failure({"a": 1}) is not None


def test_a_limit_on_a_field_that_the_node_writes_applies_only_to_messages() -> None:
    inner = '{ type = "object", properties.n = { type = "integer", maximum = 9 } }'
    text = rules(f'type = "object", properties.a = {inner}') + '\ncounts = { "a.n" = "b/*" }'
    with pytest.raises(CommandError, match="/properties/a/properties/n would be ignored"):
        parse(text)
    parse(text + '\npublish = "anyone"')


def test_stored_rules_keep_working_and_the_log_warns() -> None:
    site, text = Site(""), rules('type = "string", maxlength = 3')
    node = site.node.node
    with capturedLogs() as events:
        node.core.pipeline.state.change(
            node.core.catalogue.by_name[b"d"], SET, RULES_KEY, stored_form(text)
        )
        ann = site.visitor("ann")
        assert "version" in ann.call("set", key="a", value="long")
        assert kind(ann.call("set", key="a", value=1)) == "invalid"
    assert sum("did you mean maxLength?" in formatEvent(event) for event in events) == 1
