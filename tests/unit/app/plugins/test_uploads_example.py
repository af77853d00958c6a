"""The plugin in ``examples/uploads``, with in-memory nodes and a fake bucket."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from twisted.internet.defer import maybeDeferred
from twisted.logger import capturedLogs, formatEvent

from nuntwist.errors import StartError
from nuntwist.testing import MemoryNode
from tests.support.documents import ROOT
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_nodes.plugins import node_with, result, set_with
from tests.support.memory_nodes.rules import Site
from tests.support.memory_sets.sites import World

example = pytest.importorskip("examples.uploads.nuntwist_uploads", reason="boto3 is not installed")
RULES = (ROOT / "examples/uploads/rules.toml").read_text()
FILE = {"type": "image/png", "size": 3}
SECONDS = 20


class Bucket:
    """Stands in for the client of boto3. A signed URL is the name of its object."""

    def __init__(self) -> None:
        self.objects: set[str] = set()
        self.locked: set[str] = set()
        self.before_request: Callable[[], None] = lambda: None

    def plugin(self, database: str = "d", site: str = "main") -> Any:
        plugin = example.Uploads(maybeDeferred)
        plugin.settings = example.Settings(database, site, "bucket", 100, SECONDS, self, {})
        return plugin

    def upload(self, node: MemoryNode, key: str, database: str = "d", done: bool = True) -> str:
        """Upload a file as the admin, and return the name of its object."""
        db = node.database(database)
        name: str = result(node.clock, db.request("upload", key=key, value=FILE))["value"]["url"]
        self.objects.add(name)
        if done:
            result(node.clock, db.request("upload-done", key=key))
        return name

    def generate_presigned_url(self, method: str, params: dict[str, str], seconds: int) -> str:
        return params["Key"]

    def delete_objects(self, **params: Any) -> Any:
        self.before_request()
        names = {item["Key"] for item in params["Delete"]["Objects"]}
        assert 0 < len(names) <= 1_000
        self.objects -= names - self.locked
        errors = [{"Key": name, "Code": "AccessDenied"} for name in names & self.locked]
        return {"Errors": errors} if errors else {}

    def get_paginator(self, method: str) -> Bucket:
        return self

    def paginate(self, **params: str) -> Iterator[Any]:
        self.before_request()
        names = [name for name in self.objects if name.startswith(params["Prefix"])]
        yield {"Contents": [{"Key": name} for name in names]}


@pytest.fixture
def bucket() -> Bucket:
    return Bucket()


def kind(response: Any) -> str:
    return str(response["data"]["kind"]) if "code" in response else "ok"


def test_the_rules_of_a_key_control_its_upload_and_download(bucket: Bucket) -> None:
    site = Site(RULES.replace("<= 100", "<= 2"), MemoryNode(plugins=[bucket.plugin()]))
    ann, bob, key = site.visitor("ann"), site.visitor("bob"), "files/signed:ann/1"
    assert ann.call("upload", key=key, value=FILE)["data"]["retry"]
    site.node.clock.advance(1)
    ann = site.visitor("ann")
    assert kind(bob.call("upload", key=key, value=FILE)) == "forbidden"
    for bad in (None, [], FILE | {"size": 101}, FILE | {"size": True}, FILE | {"type": []}):
        assert kind(ann.call("upload", key=key, value=bad)) == "invalid"
    name = ann.call("upload", key=key, value=FILE)["value"]["url"]
    assert kind(bob.call("download", key=key)) == "not_found"
    assert kind(bob.call("upload-done", key=key)) == "forbidden"
    assert kind(ann.call("upload-done", key=key)) == "ok"
    assert bob.call("download", key=key)["value"] == name
    more = [kind(ann.call("upload", key=key + end, value=FILE)) for end in ("", "2", "3")]
    assert more == ["conflict", "ok", "forbidden"]
    site.node.admin("create-db other tok")
    assert kind(site.node.page("other").call("upload", key=key, value=FILE)) == "invalid"
    assert kind(site.back_end.call("upload", key="elsewhere", value=FILE)) == "invalid"


def test_a_visitor_gets_no_more_urls_than_its_rate_allows(bucket: Bucket) -> None:
    site = Site(RULES, MemoryNode(plugins=[bucket.plugin()]))
    site.node.clock.advance(1)
    ann = site.visitor("ann")
    kinds = [kind(ann.call("upload", key=f"files/signed:ann/{n}", value=FILE)) for n in range(41)]
    assert kinds == ["ok"] * 40 + ["rate_limited"]


def test_a_forged_value_reaches_no_other_object(bucket: Bucket) -> None:
    node = node_with(bucket.plugin())
    name, page = bucket.upload(node, "files/a"), node.page("d")
    value = page.call("get", key="files/a")["value"]
    for forged in (value, value | {"object": name}, value | {"object": [1]}, "text"):
        page.call("set", key="files/b", value=forged)
        node.clock.advance(1)
        assert page.call("download", key="files/b").get("value") != name
        page.call("remove", key="files/b")
        node.clock.advance(1)
    assert bucket.objects == {name}


def test_an_object_is_deleted_when_its_key_is_removed_or_replaced(bucket: Bucket) -> None:
    node = node_with(bucket.plugin())
    names = {key: bucket.upload(node, f"files/{key}") for key in ("a", "b", "c/1", "d", "kept")}
    page = node.page("d")
    page.call("remove", key="files/a")
    page.call("set", key="files/b", value={})
    page.call("remove", pattern="files/c/*")
    page.call("merge", key="files/d", value={}, ttl_ms=500)
    page.call("merge", key="files/kept", value={"name": "new"})
    node.clock.advance(2)
    assert bucket.objects == {names["kept"]}
    # One upload is never finished, and another arrives after its key was removed.
    bucket.upload(node, "files/unfinished", done=False)
    bucket.objects |= {names["a"], "not of the plugin"}
    node.clock.advance(SECONDS + 2)
    assert bucket.objects == {names["kept"], "not of the plugin"}


def test_deletions_of_many_forged_objects_are_batched(bucket: Bucket) -> None:
    node = node_with(bucket.plugin())
    bucket.upload(node, "files/real")
    page = node.page("d")
    value = page.call("get", key="files/real")["value"]
    for number in range(3_000):
        page.call("set", key=f"files/{number}", value=value)
    node.clock.advance(1)
    requests: list[None] = []
    bucket.before_request = lambda: requests.append(None)
    while page.call("remove", pattern="files/*").get("more"):
        pass
    node.clock.advance(2)
    assert not bucket.objects
    assert len(requests) <= 10


def test_a_deletion_that_fails_for_one_object_is_repeated(bucket: Bucket) -> None:
    node = node_with(bucket.plugin())
    bucket.locked = {bucket.upload(node, "files/a")}
    with capturedLogs() as events:
        node.page("d").call("remove", key="files/a")
        node.clock.advance(2)
    assert "S3 has failed (AccessDenied)" in " ".join(map(formatEvent, events))
    bucket.locked = set()
    node.clock.advance(5)
    assert not bucket.objects


def test_a_sweep_spares_an_object_that_arrives_during_the_listing(bucket: Bucket) -> None:
    node, names = node_with(bucket.plugin()), []

    def upload() -> None:
        if not names:
            names.append(node.page("d").call("upload", key="files/a", value=FILE)["value"]["url"])
            bucket.objects.update(names)

    bucket.upload(node, "files/first")
    bucket.before_request = upload
    node.clock.advance(SECONDS + 2)
    assert len(bucket.objects) == 2


def test_a_failure_of_s3_is_logged_without_its_text_and_repeated(bucket: Bucket) -> None:
    def fail() -> None:
        raise example.ClientError({"Error": {"Code": "Denied", "Message": "AKIA"}}, "Delete")

    node = node_with(bucket.plugin())
    bucket.upload(node, "files/a")
    bucket.before_request = fail
    with capturedLogs() as events:
        node.page("d").call("remove", key="files/a")
        node.clock.advance(2)
    log = " ".join(map(formatEvent, events))
    assert ("S3 has failed (Denied)" in log, "AKIA" in log) == (True, False)
    bucket.before_request = lambda: None
    node.clock.advance(5)
    assert not bucket.objects


def test_a_dropped_database_keeps_its_files_for_a_restore(bucket: Bucket) -> None:
    node = node_with(bucket.plugin())
    name, archive = bucket.upload(node, "files/a"), backup(node, "d")
    later = bucket.upload(node, "files/later")
    node.admin("drop-db d", "create-db d tok")
    node.clock.advance(1)
    new = bucket.upload(node, "files/new")
    node.clock.advance(2 * SECONDS)
    assert bucket.objects == {name, later, new}
    restore(node.admin(), archive, "force")
    node.clock.advance(SECONDS + 2)
    assert bucket.objects == {name, new}
    assert node.page("d").call("download", key="files/a")["value"] == name


def test_a_new_primary_deletes_objects_but_not_for_a_rolled_back_removal(
    bucket: Bucket,
) -> None:
    nodes = set_with(lambda me: [bucket.plugin()])
    first, other = nodes.primary(), nodes.nodes[nodes.secondaries()[0]]
    saved, late, _ = (bucket.upload(other, f"files/{key}") for key in ("kept", "late", "removed"))
    result(nodes.clock, other.database("d").remove("files/late"), 1)
    bucket.objects.add(late)
    nodes.isolate(first)
    nodes.nodes[first].page("d").call("remove", key="files/kept")
    nodes.run(10)
    assert nodes.primary() != first
    result(nodes.clock, other.database("d").remove("files/removed"), 1)
    assert bucket.objects == {saved, late}
    nodes.heal()
    nodes.run(SECONDS)
    assert bucket.objects == {saved}


def test_linked_sites_delete_only_their_own_objects(bucket: Bucket) -> None:
    world = World()
    one, other = (
        world.site(name, plugins=[bucket.plugin("shop", name)]) for name in ("one", "other")
    )
    one.do("set data 1")
    world.run(1)
    other.link(one)
    assert other.problem is None
    pending = bucket.upload(one.node, "files/a", "shop", done=False)
    world.run(1)
    # While it is cut off, the other site sees ``files/a`` expire and never sees ``files/b``. It
    # must not delete either object from the bucket.
    world.cut(other)
    one.do("upload-done files/a")
    unseen = bucket.upload(one.node, "files/b", "shop")
    world.run(3 * SECONDS)
    world.heal()
    assert bucket.objects == {pending, unseen}
    assert other.ask("download files/a") == f"value {pending}"
    other.do("remove files/b")
    world.run(2)
    assert bucket.objects == {pending}


def test_a_url_has_the_region_and_the_token_of_the_environment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in ("DATABASE", "SITE", "BUCKET"):
        monkeypatch.setenv(f"UPLOADS_{name}", "board")
    for name in ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN"):
        monkeypatch.setenv(f"AWS_{name}", name)
    monkeypatch.setenv("AWS_REGION", "eu-west-1")
    monkeypatch.setenv("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true")
    s3 = example.read_settings().s3
    url = s3.generate_presigned_url("put_object", {"Bucket": "board", "Key": "a"})
    assert url.startswith("https://board.s3.eu-west-1.amazonaws.com/a?")
    assert "X-Amz-Security-Token=SESSION_TOKEN" in url
    assert "X-Amz-SignedHeaders=host&" in url


def test_missing_settings_stop_the_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("UPLOADS_DATABASE", raising=False)
    with pytest.raises(StartError, match="Set UPLOADS_DATABASE"):
        MemoryNode(plugins=[example.Uploads()])
