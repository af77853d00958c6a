"""The response to ``watch`` names the fields that the node fills in, and reveals no other rules."""

from typing import Any

import pytest

from tests.support.memory_nodes.rules import CHAT, Site

SECRETS = """
[keys."secrets/{id}"]
list = "role moderator"
created = "since"
"""
MESSAGES = {
    "template": "messages/*/*",
    "initial": {"author": "signed:ann", "at": None, "likes": 0},
    "created": "at",
}


@pytest.mark.parametrize(
    "params",
    [
        {"patterns": ["messages/a/1"]},
        {"patterns": ["mess*", "messages/a/*", "messages/b/1"]},
        {"query": {"pattern": "messages/a/*", "order_by": "at"}},
    ],
)
def test_a_visitor_gets_each_watched_template_once(params: dict[str, Any]) -> None:
    assert Site(CHAT + SECRETS).visitor("ann").call("watch", **params)["fields"] == [MESSAGES]


@pytest.mark.parametrize("patterns", [[], ["likes/*"], ["messages/a"], ["other/*"], ["$*"]])
def test_templates_without_fields_and_other_keys_are_left_out(patterns: list[str]) -> None:
    assert set(Site(CHAT).back_end.call("watch", patterns=patterns)) == {"position", "reset"}


def test_a_back_end_gets_only_the_templates_that_it_may_read() -> None:
    site = Site(CHAT + SECRETS)
    secrets = {"template": "secrets/*", "initial": {"since": None}, "created": "since"}
    secrets["settable"] = ["since"]
    initial = {"author": None, "at": None, "likes": 0}
    messages = {**MESSAGES, "initial": initial, "settable": ["author", "at"]}
    assert site.back_end.call("watch", patterns=["*"])["fields"] == [messages, secrets]
    site.node.admin("use-db d t", "set-permissions all r messages/a/*")
    assert site.node.page("d", "t").call("watch", patterns=["*"])["fields"] == [messages]
