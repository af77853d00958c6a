"""Tickets, receipts, quotas and URLs: how a key gets its file, without the bytes."""

import json
from typing import Any

import pytest

from nuntwist.app import App, Context
from nuntwist.app.uploads.operations import TICKET_SECONDS
from nuntwist.base.limits import Limits
from nuntwist.errors import CommandError
from nuntwist.features.files.signing import receipt_of, ticket_of
from nuntwist.model.access.rule_compatibility import NEW_SETTINGS, refuse_unreadable
from nuntwist.model.access.rules.parser import parse, stored_form
from nuntwist.testing import PASSWORD, USER, MemoryNode, PageConnection
from tests.support.memory_nodes.rules import Site
from tests.support.memory_sets.sites import World

RULES = """
[auth]
file_quota = "3MiB"
[functions.store]
call = "anyone"
[keys."photos/{id}"]
read = "not exists blocked/{me}"
create = "anyone"
update = "owner"
owner = "author"
rate = "5/minute"
file = { max_bytes = "2MiB", types = ["image/*"] }
schema = { type = "object", properties = { caption = {} }, additionalProperties = false }
[keys."locked/{id}"]
file = {}
[keys."notes/{id}"]
list = "anyone"
write = "anyone"
"""
MIB = 1 << 20


def store(context: Context, key: str, value: Any) -> None:
    context.set(key, value)


@pytest.fixture
def site() -> Site:
    app = App("d")
    app.transaction(store)
    return Site(RULES, MemoryNode(plugins=[app], limits=Limits(file_bytes=5 * MIB)))


def ask(page: PageConnection, **params: Any) -> Any:
    return page.call("upload", **{"key": "photos/1", "size": 5, "type": "image/png", **params})


def uploaded(page: PageConnection, **params: Any) -> dict[str, Any]:
    """Return a value with the receipt that the node would give for a complete upload."""
    file_id = ask(page, **params)["url"].partition("?")[0].rpartition("/")[2]
    return {"file": {"receipt": receipt_of(page.node.core.catalogue.by_name[b"d"], file_id)}}


def write(site: Site, way: str, key: str, value: Any) -> str:
    if way == "classic":
        return site.node.admin("use-db d t").ask(f"set {key} {json.dumps(value)}")
    if way == "function":
        args = {"key": key, "value": value}
        return str(site.visitor("ann").call("call", name="store", args=args))
    page = site.admin if way == "admin" else site.visitor("ann")
    return str(page.call("set", key=key, value=value))


@pytest.mark.parametrize("way", ["visitor", "admin", "classic", "function"])
def test_the_field_changes_only_by_a_receipt(site: Site, way: str) -> None:
    value = uploaded(site.visitor("ann"), name="é.png", type="Image/PNG; a=b")
    assert "another key" in write(site, way, "photos/2", value)
    write(site, way, "photos/1", value)
    file = site.value("photos/1")["file"]
    assert file == {"id": file["id"], "size": 5, "type": "image/png", "name": "é.png"}
    assert "has been used" in write(site, way, "photos/1", value)
    assert "belongs to one key" in write(site, way, "photos/2", {"file": file})
    assert "`merge`" in write(site, way, "photos/1", {"file": None})
    for caption, fields in enumerate([{}, {"file": file | {"type": "text/html"}}]):
        write(site, way, "photos/1", {"caption": caption, **fields})
        stored = site.value("photos/1")
        assert (stored["caption"], stored["file"]) == (caption, file)


def test_a_merge_replaces_the_file_and_a_refused_write_keeps_its_receipt(site: Site) -> None:
    site.set({"photos/1": {"caption": "a", **uploaded(site.admin)}})
    patch = uploaded(site.admin, size=7)
    assert "message" in site.admin.call("merge", key="photos/1", value={"other": 1, **patch})
    site.admin.call("merge", key="photos/1", value=patch)
    stored = site.value("photos/1")
    assert (stored["caption"], stored["file"]["size"], len(stored["file"])) == ("a", 7, 4)


def test_a_ticket_is_no_receipt_and_a_receipt_expires(site: Site) -> None:
    value = uploaded(site.admin)
    database = site.node.core.catalogue.by_name[b"d"]
    (file_id,) = database.files.records
    for forged in (f"{file_id}.{ticket_of(database, file_id)}", file_id, "é", None):
        assert "is invalid" in write(site, "admin", "photos/1", {"file": {"receipt": forged}})
    site.node.clock.advance(TICKET_SECONDS)
    assert "has expired" in write(site, "visitor", "photos/1", value)


@pytest.mark.parametrize(
    ("params", "message"),
    [
        ({"size": 2 * MIB + 1}, "files of up to"),
        ({"type": "text/html"}, "and not text/html"),
        ({"type": "image/png\r\nx: y"}, "must be a media type"),
        ({"key": "locked/1"}, "do not allow"),
        ({"key": "notes/1"}, "add the setting `file`"),
        ({"value": {"other": 1}}, "breaks the rules"),
    ],
)
def test_a_ticket_checks_the_rules_early(site: Site, params: Any, message: str) -> None:
    assert message in ask(site.visitor("ann"), **params)["message"]
    assert not site.node.core.catalogue.by_name[b"d"].files.records


def test_unfinished_uploads_count_towards_the_quotas_and_the_rate(site: Site) -> None:
    assert "url" in ask(site.visitor("ann"), size=2 * MIB)
    assert "of one address" in ask(site.visitor("bob"), size=2 * MIB)["message"]
    assert "url" in ask(site.back_end, size=2 * MIB)
    assert "of a database" in ask(site.back_end, size=2 * MIB)["message"]
    assert ["url" in ask(site.visitor("cem")) for _ in range(6)] == [True] * 5 + [False]


@pytest.mark.parametrize(
    ("given", "stored"),
    [("", "file"), ("..", "_"), ("../a\n", ".._a_"), ("é" * 300 + ".png", "é" * 125 + ".png")],
)
def test_a_name_is_safe_to_save(site: Site, given: str, stored: str) -> None:
    site.set({"photos/1": uploaded(site.admin, name=given)})
    assert site.value("photos/1")["file"]["name"] == stored


def test_a_file_without_a_type_gets_that_of_its_extension(site: Site) -> None:
    site.set({"photos/1": uploaded(site.admin, name="a.PNG", type="")})
    assert site.value("photos/1")["file"]["type"] == "image/png"
    assert "not application/" in ask(site.admin, name="a.png.gz", type="")["message"]


def test_a_url_needs_the_right_to_read_and_is_stable_for_an_hour(site: Site) -> None:
    def url_for(user: str, key: str = "photos/1") -> Any:
        return site.visitor(user).call("file_url", key=key)

    write(site, "visitor", "photos/1", uploaded(site.admin))
    site.set({"blocked/signed:bob": 1})
    first = url_for("ann")
    assert first["expires"] == int(site.node.clock.wall()) + 7_200
    assert url_for("bob")["data"]["kind"] == "forbidden"
    site.set({"notes/1": site.value("photos/1")})
    assert url_for("bob", "notes/1")["data"]["kind"] == "not_found"
    site.node.clock.advance(3_590)
    assert url_for("ann") == first
    site.node.clock.advance(20)
    assert url_for("ann")["url"] != first["url"]


@pytest.mark.parametrize(
    "setting",
    [
        "file = true",
        "file.types = []",
        'file.types = "png"',
        "file.max = 1",
        'file={}\nowner="file"',
    ],
)
def test_a_wrong_setting_is_refused(setting: str) -> None:
    with pytest.raises(CommandError, match="file"):
        parse(f"[keys.a]\n{setting}")


def test_files_are_refused_with_an_older_node() -> None:
    known = [setting for setting in NEW_SETTINGS if "file" not in setting]
    with pytest.raises(CommandError, match="upgrade all nodes"):
        refuse_unreadable(stored_form("[keys.a]\nfile = {}"), {"old:1": known})


def test_files_and_links_are_refused_whichever_comes_second() -> None:
    world = World()
    with_files, caller, third = map(world.site, ("a", "b", "c"))
    with_files.set_rules(RULES)
    assert "do not carry files" in with_files.ask("link-db shop ws://c peer secret")
    caller.link(with_files)
    assert "do not carry files" in caller.problem
    caller.link(third)
    response = third.node.page("shop", PASSWORD, user=USER).call("set_rules", text=RULES)
    assert "do not carry files" in response["message"]


def test_a_ticket_counts_towards_the_growth_of_its_address() -> None:
    site = Site(RULES.replace("[auth]", '[auth]\ngrowth = "2KiB/hour"'))
    first, *_, last = (ask(site.visitor(user)) for user in ("ann", "bob", "cem", "dan"))
    assert "url" in first
    assert "the growth" in last["message"]
    assert "url" in ask(site.back_end)


def test_the_id_of_a_ticket_does_not_reveal_whether_a_hidden_key_exists() -> None:
    site = Site('[keys."photos/{id}"]\nwrite = "anyone"\nfile = {}')
    file_id = uploaded(site.visitor("ann"))["file"]["receipt"].partition(".")[0]
    without_key = write(site, "visitor", "photos/1", {"file": {"id": file_id}})
    site.set({"photos/1": {}})
    assert write(site, "visitor", "photos/1", {"file": {"id": file_id}}) == without_key


@pytest.mark.parametrize("name", ["file", "fil\\u0065"])
def test_a_second_field_cannot_bring_a_replaced_file_back(site: Site, name: str) -> None:
    site.set({"locked/1": uploaded(site.admin, key="locked/1")})
    replaced = json.dumps(site.value("locked/1")["file"])
    site.set({"locked/1": uploaded(site.admin, key="locked/1")})
    command = f'set locked/1 {{"{name}":{replaced},"file":{replaced}}}'
    assert "a field twice" in site.node.admin("use-db d t").ask(command)
