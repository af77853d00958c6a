"""The field ``file`` in moves, merges and uploads."""

from typing import Any

import pytest

from nuntwist.app import App, Context
from nuntwist.features.files.signing import receipt_of
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.rules import Site
from tests.support.memory_nodes.stored_files import RULES, attach, content, upload

MORE_RULES = """
[functions.apply]
call = "anyone"
[keys."hidden/{id}"]
write = "anyone"
file = {}
[keys."small/{id}"]
write = "anyone"
file.max_bytes = 1
[keys."notes/{id}"]
write = "anyone"
[keys."titled/{id}"]
read = "anyone"
write = "anyone"
file = {}
schema = { type = "object", required = ["title"] }
"""
KEY = "photos/1"
both_ways = pytest.mark.parametrize("way", ["transaction", "function"])


def apply(context: Context, steps: list[list[Any]]) -> None:
    for name, *arguments in steps:
        if name == "copy":
            context.set(arguments[1], context.get(arguments[0]))
        else:
            getattr(context, name)(*arguments)


@pytest.fixture
def site() -> Site:
    app = App("d")
    app.transaction(apply)
    site = Site(RULES + MORE_RULES, MemoryNode(plugins=[app]))
    attach(site.node, KEY)
    return site


def write(site: Site, way: str, *steps: tuple[Any, ...]) -> str:
    """Make writes atomically as a visitor, and return the error message, if any."""
    page = site.visitor("ann")
    if way == "function":
        response = page.call("call", name="apply", args={"steps": steps})
    else:
        operations = [dict(zip(("op", "key", "value"), step, strict=False)) for step in steps]
        response = page.call("transaction", operations=operations)
    return str(response.get("message", ""))


@both_ways
@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("release", [("remove", KEY), ("merge", KEY, {"file": None})])
def test_a_file_moves_with_its_own_size(site: Site, way: str, order: int, release: Any) -> None:
    file = site.value(KEY)["file"]
    forged = {"file": file | {"size": 1, "type": "text/html"}}
    steps = [release, ("set", "photos/2", forged), ("set", "notes/log", forged)]
    assert not write(site, way, *steps[::order])
    site.node.admin("files-purge d")
    assert site.value("photos/2") == {"file": file}
    contents = [content(site.node, key) for key in (KEY, "photos/2", "notes/log")]
    assert contents == [None, b"data", None]


@both_ways
def test_a_wrong_move_changes_nothing(site: Site, way: str) -> None:
    value = {"file": site.value(KEY)["file"] | {"size": 1}}
    remove = "remove", KEY
    copy = "set", "photos/2", value
    assert "the setting `file`" in write(site, way, remove, ("set", "notes/1", value))
    assert "files of up to" in write(site, way, remove, ("set", "small/1", value))
    assert "one key" in write(site, way, remove, copy, ("set", "photos/3", value))
    assert "one key" in write(site, way, ("set", KEY, {}), copy)
    assert content(site.node, KEY) == b"data"


def test_a_visitor_cannot_take_or_inspect_the_file_of_a_hidden_key(site: Site) -> None:
    attach(site.node, "hidden/1")
    steps = ("remove", "hidden/1"), ("set", KEY, site.value("hidden/1"))
    assert "allowed to read" in write(site, "transaction", *steps)
    assert "do not allow" in write(site, "transaction", ("set", "hidden/1", {"file": None}))
    assert "no file" in write(site, "transaction", ("set", "hidden/1", {"file": {"name": "a"}}))


@both_ways
def test_a_merge_renames_and_removes(site: Site, way: str) -> None:
    rename = "merge", KEY, {"file": {"name": "../a"}}
    assert not write(site, way, rename)
    assert site.admin.call("file_url", key=KEY)["file"]["name"] == ".._a"
    assert "a string" in write(site, way, ("merge", KEY, {"file": {"name": None}}))
    assert "no field `nme`" in write(site, way, ("merge", KEY, {"file": {"nme": "a"}}))
    assert not write(site, way, ("merge", KEY, {"file": None}))
    assert site.value(KEY) == {"file": None}
    assert "no file" in write(site, way, rename)
    assert not write(site, way, ("set", KEY, {"file": None}))


@pytest.mark.parametrize("value", [{}, {"file": None}])
@pytest.mark.parametrize("first", [("remove", KEY), ("merge", KEY, {"file": None})])
def test_a_later_set_of_a_call_does_not_bring_the_file_back(
    site: Site, first: Any, value: Any
) -> None:
    assert not write(site, "function", first, ("set", KEY, value), ("merge", KEY, {"a": 1}))
    assert site.value(KEY) == {"a": 1, "file": None}


def test_a_call_moves_the_file_that_its_own_set_has_kept(site: Site) -> None:
    assert not write(site, "function", ("set", KEY, {}), ("copy", KEY, "photos/2"), ("remove", KEY))
    assert content(site.node, "photos/2") == b"data"


@pytest.mark.parametrize(
    "rules",
    [
        None,
        "[keys.other]",
        RULES.replace("file = {}", 'schema = { type = "object", additionalProperties = false }'),
    ],
)
def test_a_file_outlasts_its_rule(site: Site, rules: str | None) -> None:
    value = site.value(KEY)
    assert "message" not in site.admin.call("set_rules", text=rules)
    site.set({KEY: {}})
    site.node.admin("use-db d t", f"set {KEY} {{}}")
    assert "`merge`" in site.admin.call("set", key=KEY, value=1)["message"]
    assert site.value(KEY) == value
    site.admin.call("merge", key=KEY, value={"file": None})
    site.set({KEY: value})
    assert site.value(KEY) == {}


@pytest.mark.parametrize(("key", "title"), [("titled/1", "kept"), ("hidden/1", None)])
def test_an_upload_merges_for_those_who_may_read(site: Site, key: str, title: str | None) -> None:
    page = site.visitor("ann")
    database = site.node.core.catalogue.by_name[b"d"]
    receipt = receipt_of(database, upload(site.node, page, key, b"new"))
    site.admin.call("set", key=key, value={"title": "kept"}, ttl_ms=60_000)
    assert "url" in page.call("upload", key=key, size=1, value={})
    page.call("set", key=key, value={"file": {"receipt": receipt, "merge": True}})
    assert (site.value(key).get("title"), content(site.node, key)) == (title, b"new")
    assert bool(database.lifetimes.of(database.find(key.encode()))) == bool(title)


def test_a_second_upload_stores_a_null_that_the_schema_requires(site: Site) -> None:
    page = site.visitor("ann")
    key = "titled/1"
    database = site.node.core.catalogue.by_name[b"d"]
    receipt = receipt_of(database, upload(site.node, page, key, b"new"))
    site.admin.call("set", key=key, value={"title": "old", "likes": 1})
    assert "url" in page.call("upload", key=key, size=1, value={"title": None})
    page.call("set", key=key, value={"title": None, "file": {"receipt": receipt, "merge": True}})
    assert (site.value(key)["title"], site.value(key)["likes"]) == (None, 1)
    assert content(site.node, key) == b"new"
