"""Fields that the node fills in (owner, creation time, counts) may be nested, like ``meta.at``."""

from typing import Any

import pytest

from nuntwist.errors import CommandError
from nuntwist.model.access.rules import value_checks
from nuntwist.model.access.rules.parser import parse
from tests.support.memory_nodes.rules import Site, refused

RULES = """
[keys."posts/{id}"]
list = "anyone"
create = "anyone"
update = "owner"
owner = "author.uid"
created = "meta.at"
counts = { "meta.likes.all" = "likes/{id}/*" }
max_bytes = 40
schema.additionalProperties = false
schema.properties.author.type = "object"
schema.properties.author.additionalProperties = false
schema.properties.author.properties.name.type = "string"
"""


def test_nested_fields_cannot_be_forged_and_are_hidden_from_the_schema() -> None:
    site = Site(RULES)
    ann, bob = site.visitor("ann"), site.visitor("bob")
    forged = {"author": {"name": "A", "uid": "signed:bob"}, "meta": {"at": 1, "likes": {"all": 9}}}
    assert "version" in ann.call("set", key="posts/1", value=forged)
    site.set({"likes/1/bob": True})
    meta = {"at": int(site.node.clock.wall() * 1000), "likes": {"all": 1}}
    stored = {"author": {"name": "A", "uid": "signed:ann"}, "meta": meta}
    assert site.value("posts/1") == stored
    assert refused(bob.call("set", key="posts/1", value=forged))[0] == "forbidden"
    assert "version" in ann.call("set", key="posts/1", value=stored)
    assert "version" in ann.call("merge", key="posts/1", value={"author": None, "meta": None})
    assert site.value("posts/1") == {"author": {"uid": "signed:ann"}, "meta": meta}


@pytest.mark.parametrize(
    ("value", "path"),
    [({"author": "x"}, "/author"), ({"meta": {"likes": []}}, "/meta/likes"), (1, "")],
)
def test_a_value_is_refused_if_a_field_path_crosses_a_non_object(value: Any, path: str) -> None:
    data = Site(RULES).visitor("ann").call("set", key="posts/1", value=value)["data"]
    assert (data["path"], data["reason"]) == (path, 'it is not of type "object"')


def test_a_back_end_can_import_history() -> None:
    site = Site(RULES)
    site.set({"posts/1": {"author": {"uid": "signed:ann"}, "meta": {"at": 5}}})
    site.set({"posts/1": {"meta": {"at": True}}})
    assert "version" in site.visitor("ann").call("set", key="posts/1", value={"meta": {"at": 6}})
    assert site.value("posts/1")["meta"]["at"] == 5
    site.set({"posts/1": {"meta": {"at": 0}}})
    assert site.value("posts/1")["meta"]["at"] == 0


@pytest.mark.parametrize(
    ("text", "counted", "bare"),
    [
        (b'{"n":1.10}', b'{"n":1.10,"meta":{"likes":{"all":0}}}', b'{"n":1.10}'),
        (b'{"meta":{}}', b'{"meta":{"likes":{"all":0}}}', b"{}"),
        (b'{"meta":{"a":1}}', b'{"meta":{"a":1,"likes":{"all":0}}}', b'{"meta":{"a":1}}'),
        (b'{"meta":7}', b'{"meta":7}', b'{"meta":7}'),
    ],
)
def test_counting_does_not_change_what_linked_sites_exchange(
    text: bytes, counted: bytes, bare: bytes
) -> None:
    database, (rule,) = Site(RULES).node.core.catalogue.by_name[b"d"], parse(RULES).keys
    assert value_checks.with_counts(rule, database.key_index, b"posts/1", text) == counted
    assert value_checks.with_counts(rule, database.key_index, b"posts/1", counted) is counted
    assert {value_checks.without_counts(rule, one) for one in (text, counted)} == {bare}


@pytest.mark.parametrize(
    ("settings", "why"),
    [
        ('owner = "a..b"', "a field is a name"),
        ('created = "a.b.c.d.e.f.g.h.i"', "up to 8"),
        ('owner = "a"\ncreated = "a.at"\ncounts = { a-b = "b/*" }', "none within another"),
        ('counts = { a.b = "b/*" }', "into quotes"),
    ],
)
def test_a_wrong_path_is_refused(settings: str, why: str) -> None:
    with pytest.raises(CommandError, match=why):
        parse(f"[keys.a]\n{settings}")


def test_every_write_gets_the_time_of_the_node() -> None:
    site = Site(RULES + 'updated = "edited"')
    clock = site.node.clock
    ann = site.visitor("ann")
    for writer in (ann, site.back_end):
        for method in ("set", "merge"):
            clock.advance(2)
            writer.call(method, key="posts/1", value={"edited": 5})
            assert site.value("posts/1")["edited"] == int(clock.wall() * 1000)


@pytest.mark.parametrize("method", ["set", "merge"])
def test_only_a_back_end_can_keep_the_updated_time_by_writing_keep(method: str) -> None:
    site = Site(RULES + 'updated = "meta.edited"')
    clock = site.node.clock
    ann = site.visitor("ann")
    keep = {"meta": {"edited": "keep"}}

    def write(writer: Any, value: object) -> Any:
        clock.advance(2)
        assert "version" in writer.call(method, key="posts/1", value=value)
        return site.value("posts/1")["meta"]["edited"]

    ann.call("set", key="posts/1", value={})
    first = site.value("posts/1")["meta"]["edited"]
    assert write(site.back_end, keep) == first
    assert write(site.back_end, keep) == first
    assert write(site.back_end, site.value("posts/1")) == int(clock.wall() * 1000)
    assert write(ann, keep) == int(clock.wall() * 1000)


def test_keep_on_a_value_without_an_updated_field_uses_its_last_write_time() -> None:
    site = Site(RULES)
    clock = site.node.clock
    site.set({"posts/old": {}})
    written = int(clock.wall() * 1000)
    clock.advance(2)
    site.admin.call("set_rules", text=RULES + 'updated = "edited"')
    site.set({"posts/old": {"edited": "keep"}, "posts/new": {"edited": "keep"}})
    assert site.value("posts/old")["edited"] == written
    assert site.value("posts/new")["edited"] == int(clock.wall() * 1000)


def test_an_import_and_a_count_keep_the_time_of_the_last_write() -> None:
    site = Site(RULES + 'updated = "edited"')
    site.set({"posts/1": {"edited": 5}})
    site.set({"likes/1/bob": True})
    post = site.value("posts/1")
    assert (post["edited"], post["meta"]["likes"]) == (5, {"all": 1})
