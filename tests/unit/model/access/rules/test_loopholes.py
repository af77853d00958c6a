"""Rules that allow more than they seem to are refused if they are new, and otherwise warned of."""

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.base.log_entry import SET
from nuntwist.errors import CommandError
from nuntwist.model.access.rules.parser import parse, rules_of, stored_form
from nuntwist.model.catalogue import STAGED
from nuntwist.model.database import RULES_KEY
from tests.support.memory_nodes.rules import Site

OPEN = '[keys.a]\nwrite = "anyone"\n'
OWN = '"old == null or old.by == me"'
LOOPHOLES = [
    ('schema.required = ["text"]', 'add type = "object"'),
    ('schema = { type = "array", items.maxLength = 3 }', "at /items, maxLength checks only str"),
    ('schema.anyOf = [{ type = "null" }, { minimum = 1 }]', "at /anyOf/1, minimum"),
    ('schema = { anyOf = [{ type = "array" }, {}], maxItems = 1 }', 'add type = "array"'),
    ('schema = { "$ref" = "#/$defs/a", "$defs".a.format = "email" }', "defs/a, format"),
    ('owner = "by"\npublish = "anyone"\nschema.required = ["text"]', 'add type = "object"'),
    (f"require = [{OWN}]", "replace write with create and update"),
    (f'delete = "role boss"\nrequire = [{OWN}]', "write: this includes delete"),
]


@pytest.mark.parametrize(("settings", "advice"), LOOPHOLES)
def test_new_rules_are_refused_with_the_correction(settings: str, advice: str) -> None:
    with pytest.raises(CommandError, match=advice):
        parse(OPEN + settings)


@pytest.mark.parametrize(
    "text",
    [
        OPEN + 'schema = { type = ["string", "null"], maxLength = 3 }',
        OPEN + 'schema = { type = "object", not.required = ["a"], propertyNames.maxLength = 3 }',
        OPEN + 'schema = { enum = ["a", "bb"], maxLength = 1 }',
        OPEN + 'owner = "by"\nschema.required = ["text"]',
        OPEN + 'require = "new.old == 1"',
        OPEN + f'require = [{{ if = {OWN}, on = ["update", "delete"] }}]',
        f'[keys.a]\ncreate = "anyone"\nupdate = "anyone"\ndelete = "anyone"\nrequire = {OWN}',
    ],
)
def test_enforced_types_and_explicit_decisions_are_accepted(text: str) -> None:
    assert not parse(text).loopholes


@pytest.mark.parametrize(("settings", "advice"), LOOPHOLES)
def test_stored_rules_work_with_a_warning_until_they_change(settings: str, advice: str) -> None:
    site = Site("")
    text = OPEN + settings
    node = site.node.node
    with capturedLogs() as events:
        node.core.pipeline.state.change(
            node.core.catalogue.by_name[b"d"], SET, RULES_KEY, stored_form(text)
        )
        assert "version" in site.visitor("ann").call("remove", key="a")
        assert site.admin.call("set_rules", text=text) == {}
    assert sum(advice in formatEvent(event) for event in events) == 1
    assert advice in site.admin.call("get_rules")["warnings"][0]
    assert advice in site.admin.call("set_rules", text=text + "\n")["message"]


def test_a_warning_during_a_restore_has_the_name_that_the_user_knows() -> None:
    database = Site("").node.core.catalogue.by_name[b"d"]
    database.name = STAGED + b"d"
    database.rules = stored_form(OPEN + 'schema.required = ["text"]')
    with capturedLogs() as events:
        rules_of(database)
    (warning,) = events
    assert "the database d (being restored) allow more" in formatEvent(warning)
