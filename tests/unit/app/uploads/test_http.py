"""The bytes of files, as a client of the HTTP port sends and receives them."""

import json
import random
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest
from twisted.internet.defer import Deferred

from nuntwist.app.uploads.http import CATCH_UP_SECONDS
from nuntwist.app.uploads.operations import CHUNK_BYTES, TICKET_SECONDS, URL_SECONDS
from nuntwist.base.fair_limiter import FairLimiter
from nuntwist.base.limits import Limits
from nuntwist.features.files.signing import url_signature
from nuntwist.features.files.stores import FolderStore
from nuntwist.features.files.transfers import FILE_THREADS
from nuntwist.model.file_records import FileRecord, record_key
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.testing import Connection, MemoryNode
from tests.fuzz.target import nothing_fails
from tests.support.memory_nodes.rules import Site
from tests.support.memory_sets.memory_set import MemorySet

RULES = '[keys."f/{id}"]\nfile = {}\n'
LARGE = bytes(range(256)) * (CHUNK_BYTES // 256)


class Response(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with nothing_fails():
        store = FolderStore(str(tmp_path))
        yield Site(RULES, MemoryNode(file_store=store, limits=Limits(max_message_bytes=1000)))


def send(
    site: Site, url: str, *headers: bytes, method: bytes = b"GET", data: bytes = b""
) -> Response:
    head, body = site.node.request(method, data, url.encode(), *headers)
    first, *lines = head.decode().split("\r\n")
    found = {name.lower(): value for name, value in (line.split(": ", 1) for line in lines)}
    return Response(int(first.split()[1]), found, body)


def put(site: Site, url: str, offset: object, data: bytes) -> Any:
    return json.loads(send(site, f"{url}&offset={offset}", method=b"PUT", data=data).body)


def ticket(site: Site, size: int, **params: str) -> str:
    return str(site.admin.call("upload", key="f/1", size=size, **params)["url"])


def attach(site: Site, receipt: str) -> str:
    site.set({"f/1": {"file": {"receipt": receipt}}})
    return str(site.admin.call("file_url", key="f/1")["url"])


def upload(site: Site, data: bytes = b"0123456789", **params: str) -> str:
    return attach(site, put(site, ticket(site, len(data), **params), 0, data)["receipt"])


def begin_get(node: MemoryNode, url: str, header: str = "Accept: */*") -> Connection:
    client = Connection(node, node.site)
    client.protocol.dataReceived(f"GET {url} HTTP/1.1\r\nHost: a\r\n{header}\r\n\r\n".encode())
    node.settle()
    return client


def hold_threads(site: Site) -> list[Deferred[Any]]:
    """Make each call of the store wait until the test fires its Deferred."""
    calls: list[Deferred[Any]] = []

    def in_thread(function: Any) -> Deferred[Any]:
        calls.append(Deferred().addCallback(lambda _: function()))
        return calls[-1]

    site.node.node.files._in_thread = in_thread
    return calls


@pytest.mark.parametrize("size", [0, 1, CHUNK_BYTES])
def test_a_file_comes_down_equal_whatever_the_line_limit_is(site: Site, size: int) -> None:
    response = send(site, upload(site, LARGE[:size]))
    assert (response.status, response.body) == (200, LARGE[:size])
    counters = site.node.core.counters
    assert counters.file_bytes_received == counters.file_bytes_sent == size


def test_an_upload_resumes_and_never_changes_a_complete_object(site: Site) -> None:
    url = ticket(site, 6)
    assert put(site, url, 0, b"ab") == put(site, url, 4, b"ef") == {"offset": 2}
    assert put(site, url, 6, b"") == {"offset": 2}
    done = put(site, url, 2, b"cdef")
    assert done == put(site, url, 0, b"ABCDEF") == put(site, url, 6, b"")
    assert send(site, attach(site, done["receipt"])).body == b"abcdef"


def test_the_file_of_an_expired_key_is_not_served_while_the_key_awaits_removal(site: Site) -> None:
    url = upload(site)
    site.admin.call("merge", key="f/1", value={"a": 1}, ttl_ms=1_000)
    assert send(site, url).status == 200
    site.node.core.expiry.stop()
    site.node.clock.advance(2)
    assert send(site, url).status == 404
    assert site.admin.call("file_url", key="f/1")["data"]["kind"] == "not_found"
    assert site.node.core.catalogue.by_name[b"d"].file_of(b"f/1")


def test_bad_chunks_are_refused(site: Site, tmp_path: Path) -> None:
    url = ticket(site, 2)
    for offset, data in [(0, b"abc"), (2, b"a"), (0, b""), (-1, b"a"), ("", b"a")]:
        assert put(site, url, offset, data)["status"] == 400
    for forged in (url + "0", url + "%ff", url.replace("/d/", "/other/")):
        assert put(site, forged, 0, b"ab")["status"] == 403
    assert send(site, url, method=b"PUT", data=LARGE + b"a").status == 413
    assert send(site, url).status == 405
    assert send(site, "/v1/files/d/../x").status == 404
    site.node.clock.advance(TICKET_SECONDS + 1)
    assert put(site, url, 0, b"ab")["status"] in (403, 404)
    assert not (tmp_path / "d").exists()


@pytest.mark.parametrize("size", [10, CHUNK_BYTES])
def test_a_whole_download_of_a_damaged_object_fails(site: Site, tmp_path: Path, size: int) -> None:
    url = upload(site, LARGE[:size])
    (path,) = tmp_path.rglob("?" * 32)
    path.write_bytes(b"x" + LARGE[1:size])
    response = send(site, url)
    if size == 10:
        assert (response.status, b"damaged" in response.body) == (404, True)
    else:
        assert len(response.body) < size
    assert site.node.core.counters.file_store_failures == 1


def test_the_checksum_of_a_receipt_is_signed_and_computed_once(site: Site, tmp_path: Path) -> None:
    url = ticket(site, 9)
    receipt = put(site, url, 0, b"123456789")["receipt"]
    next(tmp_path.rglob("?" * 32)).write_bytes(b"987654321")
    assert put(site, url, 9, b"")["receipt"] == receipt
    for forged in (".", ".00000000."):
        value = {"file": {"receipt": receipt.replace(".cbf43926.", forged)}}
        assert "is invalid" in str(site.admin.call("set", key="f/1", value=value))


def test_a_ticket_stored_by_release_1_4_gets_a_receipt_without_a_checksum(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nuntwist.app.uploads.operations.CHECKSUM_PENDING", "")
    receipt = put(site, ticket(site, 1), 0, b"a")["receipt"]
    assert receipt.count(".") == 1
    assert send(site, attach(site, receipt)).body == b"a"


def test_ranges_and_caching(site: Site) -> None:
    url = upload(site)
    head = send(site, url, method=b"HEAD")
    assert (head.body, head.headers["content-length"]) == (b"", "10")
    assert head.headers["cache-control"] == "private, max-age=3600"
    assert send(site, url, b"If-None-Match: " + head.headers["etag"].encode()).status == 304
    part = send(site, url, b"Range: bytes=2-4")
    assert (part.status, part.body, part.headers["content-range"]) == (206, b"234", "bytes 2-4/10")
    assert send(site, url, b"Range: bytes=10-").status == 416


def test_a_url_ends_with_its_time_or_its_file(site: Site) -> None:
    replaced = upload(site)
    url = upload(site)
    assert send(site, replaced).status == 404
    assert send(site, url.replace("expires=", "expires=1")).status == 403
    site.node.clock.advance(2 * URL_SECONDS - 10)
    assert int(send(site, url).headers["cache-control"].partition("=")[2]) <= 10
    site.node.clock.advance(10)
    assert send(site, url).status == 403
    url = upload(site)
    site.admin.call("remove", key="f/1")
    assert send(site, url, b"If-None-Match: *").status == 404


@pytest.mark.parametrize(
    ("declared", "sent", "disposition"),
    [
        ("image/png", "image/png", "inline"),
        ("text/plain", "text/plain; charset=utf-8", "inline"),
        ("image/svg+xml", "image/svg+xml", "attachment"),
        ("image/png+xml", "application/octet-stream", "attachment"),
        ("text/html", "application/octet-stream", "attachment"),
        ("text/javascript", "application/octet-stream", "attachment"),
    ],
)
def test_only_safe_types_are_shown(site: Site, declared: str, sent: str, disposition: str) -> None:
    headers = send(site, upload(site, type=declared, name='é"; a')).headers
    names = "filename=\"___ a\"; filename*=UTF-8''%C3%A9%22%3B%20a"
    assert headers["content-disposition"] == f"{disposition}; {names}"
    assert (headers["content-type"], headers["x-content-type-options"]) == (sent, "nosniff")
    assert headers["content-security-policy"].startswith("sandbox; default-src 'none'")


def test_a_page_of_another_origin_may_use_its_ticket(site: Site) -> None:
    headers = send(site, ticket(site, 1), b"Origin: https://a.example", method=b"OPTIONS").headers
    assert headers["access-control-allow-origin"] == "*"
    assert "PUT" in headers["access-control-allow-methods"]


def test_uploads_stop_at_the_floor_of_free_space(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = ticket(site, 11)
    disk = SimpleNamespace(total=1 << 40, free=(1 << 30) + 10)
    monkeypatch.setattr("shutil.disk_usage", lambda path: disk)
    assert put(site, url, 0, bytes(11))["status"] == 413
    assert "disk space" in str(site.admin.call("upload", key="f/1", size=11))
    assert site.node.core.counters.file_space_refusals == 2
    assert send(site, upload(site, bytes(10))).status == 200


def test_a_damaged_store_gives_errors_that_are_not_cached(site: Site, tmp_path: Path) -> None:
    url = upload(site)
    path = tmp_path / "d" / url.split("/")[4]
    for damage, status in [
        (lambda: path.write_text("0"), 404),
        (path.unlink, 404),
        (path.mkdir, 503),
    ]:
        damage()
        response = send(site, url)
        assert (response.status, response.headers["cache-control"]) == (status, "no-store")
        assert str(tmp_path).encode() not in response.body
    assert site.node.core.counters.file_store_failures == 3


def test_a_failure_halfway_aborts_the_download(site: Site, tmp_path: Path) -> None:
    url = upload(site, LARGE)
    (tmp_path / "d" / url.split("/")[4]).write_bytes(LARGE[:-1])
    assert begin_get(site.node, url).transport.aborted


def test_a_slow_reader_holds_no_thread_and_is_disconnected(site: Site) -> None:
    url = upload(site, LARGE)
    calls = hold_threads(site)
    client = begin_get(site.node, url)
    client.protocol.pauseProducing()
    calls.pop().callback(None)
    assert not calls
    client.protocol.resumeProducing()
    client.protocol.pauseProducing()
    calls.pop().callback(None)
    site.node.clock.advance(635)
    assert client.transport.aborted
    assert not calls
    assert site.node.policy.output_memory.total == 0


def test_paused_downloads_give_up_their_chunks_and_read_them_again(site: Site) -> None:
    content = random.Random(1).randbytes(CHUNK_BYTES)
    url = upload(site, content)
    memory = site.node.policy.output_memory
    memory.minimum = 2 * CHUNK_BYTES

    def begin_slowly() -> Connection:
        client = Connection(site.node, site.node.site)
        write = client.transport.write
        vars(client.transport)["write"] = lambda data: (
            write(data),
            client.protocol.pauseProducing(),
        )
        client.deliver(f"GET {url} HTTP/1.1\r\nHost: a\r\n\r\n".encode())
        return client

    clients = [begin_slowly() for _ in range(20)]
    for _ in range(100):
        assert memory.total <= memory.minimum
        for client in clients:
            client.protocol.resumeProducing()
            site.node.settle()
    assert all(client.taken().partition(b"\r\n\r\n")[2] == content for client in clients)
    assert memory.total == 0
    assert 20 < site.node.core.counters.file_bytes_sent / CHUNK_BYTES < 60


def test_a_full_queue_refuses_new_transfers_and_no_chunk_of_admitted_ones(site: Site) -> None:
    url = upload(site, LARGE)
    begun = ticket(site, 2)
    put(site, begun, 0, b"a")
    calls = hold_threads(site)
    site.node.node.files.store.read_bytes = len(LARGE) // 4
    site.node.node.files._limiter = FairLimiter(FILE_THREADS, max_waiting=2)
    downloads = [begin_get(site.node, url) for _ in range(FILE_THREADS // 2 + 2)]
    assert send(site, url).headers["retry-after"] == "1"
    assert put(site, ticket(site, 1), 0, b"a")["status"] == 429
    assert site.node.core.counters.transfers_refused == 2
    uploader = Connection(site.node, site.node.site)
    uploader.deliver(f"PUT {begun}&offset=1 HTTP/1.1\r\nContent-Length: 1\r\n\r\nb".encode())
    site.node.node.files._limiter._max_waiting = 1
    while calls:
        calls.pop(0).callback(None)
    assert b"receipt" in uploader.taken()
    assert all(client.taken().endswith(LARGE) for client in downloads)


def test_waiting_requests_leave_with_their_client(site: Site) -> None:
    url = upload(site)
    calls = hold_threads(site)
    for client in [begin_get(site.node, url) for _ in range(FILE_THREADS)]:
        client.close()
    for call in calls:
        call.callback(None)
    assert len(calls) == FILE_THREADS // 2


def test_a_secondary_that_lags_waits_briefly() -> None:
    nodes = MemorySet()
    nodes.run(5)
    primary = nodes.nodes[nodes.primary()]
    secondary = nodes.nodes[nodes.secondaries()[0]]
    secondary.node.files.store = primary.node.files.store
    primary.admin().ask("create-db d t")
    nodes.run(1)
    database = primary.node.core.catalogue.by_name[b"d"]
    file_id = "a" * 32
    expires = int(primary.clock.wall()) + 100
    signature = url_signature(database, file_id, expires)
    url = f"/v1/files/d/{file_id}/a?expires={expires}&signature={signature}"
    primary.node.files.store.append(b"d", file_id, 0, b"abc", 3)
    record = FileRecord("f/1", 3, "text/plain", "a", 0)
    primary.node.core.writer.write_unchecked(database, record_key(file_id), record.encode())
    primary.node.core.writer.write_unchecked(
        database, b"f/1", json.dumps({"file": {"id": file_id}}).encode()
    )
    client = begin_get(secondary, url, "Range: bytes=1-")
    assert client.transport.value() == b""
    nodes.run(1)
    assert client.transport.value().endswith(b"\r\n\r\nbc")
    nodes.isolate(nodes.secondaries()[0])
    client = begin_get(secondary, url.replace("/d/", "/new/"))
    nodes.run(CATCH_UP_SECONDS + 0.1)
    assert client.transport.value().startswith(b"HTTP/1.1 503")


def test_slow_writers_behind_a_proxy_displace_only_their_own_address() -> None:
    node = MemoryNode(policy=PolicySettings(proxies=("0.0.0.0/0",), input_total=CHUNK_BYTES))
    head = b"PUT /v1/files/d/a HTTP/1.1\r\nContent-Length: 999999\r\nX-Forwarded-For: %b\r\n\r\n"
    clients = []
    for address, size in [(b"2001:db8::1", 200_000), *[(b"2001:db9::1", 100_000)] * 12]:
        clients.append(Connection(node, node.site))
        clients[-1].protocol.dataReceived(head % address + bytes(size))
        node.settle()
    assert node.core.counters.unfinished_closed
    assert not clients[0].transport.aborted
