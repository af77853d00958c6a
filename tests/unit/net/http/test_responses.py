"""Gzip compression of the node's own files and of long REST responses."""

import gzip
import json

import pytest

from nuntwist.net.http import responses
from nuntwist.testing import Connection, MemoryNode
from tests.support.memory_nodes.busy_node import BusyClock
from tests.support.memory_nodes.rules import Site, token_of

GZIP = "Accept-Encoding: br, gzip;q=0.8"
KEY = "/v1/db/d/keys/long?token=t"
FILES = [
    "/nuntwist.js",
    "/nuntwist-cache.js",
    "/nuntwist-accounts.js",
    "/nuntwist.d.ts",
    "/console/app.js",
]


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode()
    node.admin("create-db d t", "use-db d t", "set short 1", "set long " + "x" * 5_000).close()
    return node


def ask(node: MemoryNode, line: str, *headers: str) -> tuple[int, dict[str, str], bytes]:
    client = Connection(node, node.site)
    client.deliver("\r\n".join([f"{line} HTTP/1.1", "Host: test", *headers, "", ""]).encode())
    head, _, body = client.taken().partition(b"\r\n\r\n")
    status, *lines = head.decode().split("\r\n")
    fields = {name.lower(): value for name, value in (one.split(": ", 1) for one in lines)}
    del fields["date"]
    return int(status.split()[1]), fields, body


@pytest.mark.parametrize("path", [*FILES, "/v1/openapi.json", KEY])
def test_plain_and_gzip_responses_have_the_same_content_and_matching_headers(
    node: MemoryNode, path: str
) -> None:
    _, plain, text = ask(node, f"GET {path}", "Accept-Encoding: gzip;q=0")
    _, zipped, body = ask(node, f"GET {path}", GZIP)
    assert gzip.decompress(body) == text
    assert int(zipped["content-length"]) == len(body) < len(text) / 2
    assert (plain.get("content-encoding"), zipped["content-encoding"]) == (None, "gzip")
    assert plain["vary"] == zipped["vary"] == "origin, " * (path == KEY) + "accept-encoding"
    assert zipped["etag"] == "W/" + plain["etag"]
    assert ask(node, f"HEAD {path}", GZIP) == (200, zipped, b"")
    status, fields, body = ask(node, f"GET {path}", GZIP, f"If-None-Match: {zipped['etag']}")
    assert (status, body, fields.get("content-encoding")) == (304, b"", None)
    assert (fields["etag"], fields["vary"]) == (zipped["etag"], zipped["vary"])
    assert ask(node, f"GET {path}", GZIP, 'If-None-Match: "other"')[0] == 200


def test_the_etag_of_a_compressed_value_works_in_if_match(node: MemoryNode) -> None:
    tag = ask(node, f"GET {KEY}", GZIP)[1]["etag"]
    assert ask(node, f"DELETE {KEY}", 'If-Match: W/"1-1"')[0] == 412
    assert ask(node, f"DELETE {KEY}", f"If-Match: {tag}")[0] == 200


def test_a_visitor_is_charged_for_compression(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = BusyClock()
    node = Site('[keys."long"]\nread = "anyone"', MemoryNode(clock=clock)).node
    node.admin("use-db d t", "set long " + "x" * 5_000).close()
    page, scheduler = node.page("d", token_of("eve")), node.frames.pipeline.scheduler
    clock.charge(monkeypatch, responses, "gzipped", lambda _: 0.3)
    assert not scheduler.is_heavy(page.protocol.session.identity.account)
    assert ask(node, f"GET /v1/db/d/keys/long?token={token_of('eve')}", GZIP)[0] == 200
    assert scheduler.is_heavy(page.protocol.session.identity.account)


def test_a_long_query_is_compressed(node: MemoryNode) -> None:
    body = ask(node, "GET /v1/db/d/keys?token=t&pattern=l*", GZIP)[2]
    assert json.loads(gzip.decompress(body))["entries"][0]["key"] == "long"


@pytest.mark.parametrize("path", ["keys/short?token=t", "events?token=t&watch=long"])
def test_short_responses_and_events_are_not_compressed(node: MemoryNode, path: str) -> None:
    status, fields, _ = ask(node, f"GET /v1/db/d/{path}", GZIP)
    assert (status, fields.get("content-encoding"), fields["vary"]) == (200, None, "origin")
