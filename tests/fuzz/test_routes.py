"""Every HTTP route is sent hostile values in its URL and in every header that the node reads.

Random mutation rarely moves a header to another route, so these tests try every combination.
"""

import json
import re

import pytest

from nuntwist.testing import MemoryNode
from tests.fuzz import wire
from tests.fuzz.target import nothing_fails
from tests.fuzz.valid import ROUTES, request
from tests.support.memory_nodes.rules import Site

HEADERS = [
    b"Host",
    b"Origin",
    b"Accept",
    b"Cookie",
    b"Connection",
    b"Expect",
    b"Content-Type",
    b"Content-Length",
    b"Transfer-Encoding",
    b"Range",
    b"If-Range",
    b"If-Match",
    b"If-None-Match",
    b"If-Modified-Since",
    b"Authorization",
    b"Last-Event-ID",
    b"X-Forwarded-For",
    b"Sec-WebSocket-Key",
    b"Sec-WebSocket-Version",
    b"Sec-WebSocket-Protocol",
]
DIGITS = b"9" * 4400
VALUES = [
    b"",
    b"\xff",
    b"\xb2",
    DIGITS,
    b'",',
    b"http://[",
    b"[:\xb2",
    b"a:" + DIGITS,
    b"bytes=\xff-",
    b"bytes=-200000",
    b"bytes=0-" + DIGITS,
    b"Basic \xff",
    b"Bearer \xed\xa0",
]
ENDINGS = [
    b"%00",
    b"%ff",
    b"%",
    b"%0d%0a",
    b"/",
    b"/..",
    b"/%2e%2e/%2e%2e/outside",
    b"a" * 5000,
    b"/a" * 3000,
    b"?%ff=%ff",
    b"#",
    b"?#",
    b"//[",
    b"&limit=" + DIGITS,
    b"&since=%00",
]
routes = pytest.mark.parametrize(
    ("start", "headers", "body"), ROUTES, ids=[route[0].decode() for route in ROUTES]
)


def survives(node: MemoryNode, data: bytes) -> None:
    """Check that a request gets a response other than 500, and that no exception is logged."""
    try:
        with nothing_fails():
            response, _ = wire.exchange(node, [data])
    except Exception as error:
        error.add_note(f"The request: {data[:300]!r}")
        raise
    assert re.match(rb"HTTP/1\.1 (?!500)", response), data[:300]


@routes
def test_hostile_header_values_cause_no_server_error(
    start: bytes, headers: list[bytes], body: bytes
) -> None:
    node = wire.http_node()
    for number, name in enumerate(HEADERS):
        others = [header for header in headers if not header.startswith(name + b":")]
        # Vary the address, so that throttling of failed logins does not block later requests.
        others.append(b"X-Forwarded-For: 10.0.1.%d" % number)
        for value in VALUES:
            survives(node, request(start, [*others, name + b": " + value], body))


@routes
def test_hostile_urls_cause_no_server_error(
    start: bytes, headers: list[bytes], body: bytes
) -> None:
    node = wire.http_node()
    for ending in ENDINGS:
        survives(node, request(start + ending, headers, body))


def test_hostile_requests_with_the_signature_of_a_file_cause_no_server_error() -> None:
    site = Site('[keys."f"]\nfile = {}\n')

    def chunk_url() -> bytes:
        return f"{site.admin.call('upload', key='f', size=3)['url']}&offset=0".encode()

    uploaded = json.loads(site.node.request(b"PUT", b"abc", chunk_url())[1])
    site.set({"f": {"file": {"receipt": uploaded["receipt"]}}})
    variants = [(b"", [name + b": " + value]) for name in HEADERS for value in VALUES]
    variants += [(ending, []) for ending in ENDINGS]
    for ending, headers in variants:
        # Each exchange advances the clock, so an earlier signature would expire.
        file_url = site.admin.call("file_url", key="f")["url"].encode()
        survives(site.node, request(b"GET " + file_url + ending, headers, b""))
        survives(site.node, request(b"PUT " + chunk_url() + ending, headers, b"abc"))


def test_every_route_in_the_openapi_document_is_fuzzed() -> None:
    description = json.loads(MemoryNode().request(b"GET", path=b"/v1/openapi.json")[1])
    tried = [start.partition(b"?")[0].split()[1].decode() for start, _, _ in ROUTES]
    for path in description["paths"]:
        pattern = re.sub(r"\{\w+\}", "[^/]+", path)
        assert any(re.search(pattern + "$", one) for one in tried), path
