"""Downloads behind a proxy leave room for pages, and for the downloads of other addresses."""

import json
from pathlib import Path
from unittest.mock import Mock

import pytest
from twisted.internet import tcp
from twisted.logger import capturedLogs, formatEvent

from nuntwist.net.connection_limits import PolicySettings
from nuntwist.net.connection_slots import GRACE_SECONDS, SPARE, SlotPriority
from nuntwist.net.fast_reactor import ACCEPTS, FastPort
from nuntwist.net.listeners import PortFactory
from nuntwist.testing import Connection, MemoryNode, MemoryTransport
from tests.support.memory_nodes.routes import Client
from tests.support.memory_nodes.rules import Site

PROXY = "192.168.1.1"
PHOTO = bytes(100_000)
CONNECTIONS = 100
ALLOWANCE = 75


class Gallery:
    """A node with photos, whose clients read nothing of a large response until they are told to."""

    def __init__(self, public: Path, patch: pytest.MonkeyPatch, per_address: int = 0) -> None:
        (public / "index.html").write_text("home")
        (public / "photo.png").write_bytes(PHOTO)
        (public / "app.js").write_bytes(PHOTO)
        policy = PolicySettings(connections=CONNECTIONS, per_address=per_address, proxies=(PROXY,))
        self.node = MemoryNode(policy=policy, public=str(public))
        self.urls = {"public": "/photo.png", "uploaded": self._upload()}
        patch.setattr("nuntwist.testing.MemoryTransport", self._accept)

    def _upload(self) -> str:
        site = Site("[keys.f]\nfile = {}", self.node)
        url = site.admin.call("upload", key="f", size=len(PHOTO))["url"]
        _, body = self.node.request(b"PUT", PHOTO, f"{url}&offset=0".encode())
        site.set({"f": {"file": {"receipt": json.loads(body)["receipt"]}}})
        return str(site.admin.call("file_url", key="f")["url"])

    def _accept(self) -> MemoryTransport:
        transport = MemoryTransport()
        transport.slot = self.node.policy.connections.add(PROXY)
        transport.slot.attach(transport)
        write = transport.write

        def fill(data: bytes) -> None:
            write(data)
            if len(data) > 10_000:
                transport.producer.pauseProducing()

        transport.write = fill
        return transport

    def get(self, path: str = "/photo.png", address: int = 1) -> Client:
        return Client(self.node, f"GET {path}", address=address)

    def read(self, client: Connection) -> None:
        for _ in range(10):
            client.protocol.resumeProducing()
            self.node.settle()
        assert client.transport.value().endswith(PHOTO)


@pytest.fixture
def gallery(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Gallery:
    return Gallery(tmp_path, monkeypatch)


def aborted(clients: list[Client]) -> list[int]:
    return [number for number, client in enumerate(clients) if client.transport.aborted]


@pytest.mark.parametrize("kind", ["public", "uploaded"])
def test_only_further_downloads_of_the_crowd_are_refused(gallery: Gallery, kind: str) -> None:
    url = gallery.urls[kind]
    photos = [gallery.get(url) for _ in range(ALLOWANCE)]
    assert {photo.status for photo in photos} == {200}
    with capturedLogs() as events:
        status, head, _ = gallery.get(url).wait()
    assert (status, "retry-after: 1" in head, "no-store" in head) == (429, True, True)
    assert "NUN_MAX_CONNECTIONS" in formatEvent(events[0])
    assert gallery.get("/").status == gallery.get("/app.js").status == 200
    assert aborted(photos) == []
    gallery.read(photos[0])
    photos[1].close()
    photos += [gallery.get(url), gallery.get(url)]
    assert photos[-1].status == 200
    assert gallery.get(url, address=2).status == 200
    assert aborted(photos) == [len(photos) - 1]


def test_30_addresses_that_never_read_keep_nobody_out(gallery: Gallery) -> None:
    for number in range(2 * CONNECTIONS):
        gallery.get(address=number % 30)
    photo = gallery.get(address=99)
    for number in range(60):
        gallery.get(address=number % 30)
    gallery.read(photo)
    assert gallery.get("/", address=0).status == 200


def test_a_download_that_nobody_reads_gives_way_to_its_own_address(gallery: Gallery) -> None:
    photos = [gallery.get() for _ in range(ALLOWANCE)]
    gallery.node.clock.advance(65)
    assert gallery.get().status == 200
    assert aborted(photos) == [0]


def test_a_crowded_node_refuses_downloads_and_a_full_one_ends_them_first(gallery: Gallery) -> None:
    scripts = [gallery.get("/app.js") for _ in range(60)]
    photos = [gallery.get() for _ in range(40)]
    assert [photo.status for photo in photos] == [200] * 34 + [429] * 6
    scripts += [gallery.get("/app.js") for _ in range(7)]
    scripts.append(gallery.get("/app.js", address=2))
    assert {script.status for script in scripts} == {200}
    assert (aborted(scripts), aborted(photos)) == ([], [32, 33])


def test_the_page_of_a_full_node_says_so_and_reloads(gallery: Gallery) -> None:
    for _ in range(CONNECTIONS):
        gallery.get("/app.js")
    status, head, body = gallery.get("/").wait()
    assert (status, "refresh: 10" in head, b"is full" in body) == (429, True, True)


def test_downloads_leave_a_part_of_the_limit_of_one_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    gallery = Gallery(tmp_path, monkeypatch, per_address=4)
    assert [gallery.get().status for _ in range(4)] == [200, 200, 200, 429]
    assert gallery.get("/").status == 200


def test_an_unread_download_gives_way_at_the_limit_of_its_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    gallery = Gallery(tmp_path, monkeypatch, per_address=4)
    photos = [gallery.get(address=address) for address in (2, 1, 1, 1)]
    gallery.node.clock.advance(65)
    assert gallery.get(address=1).status == 200
    assert aborted(photos) == [1]


def test_a_burst_of_images_on_a_busy_node_does_not_take_the_last_connections(
    gallery: Gallery, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nuntwist.net.connection_slots.FEW_CONNECTIONS", 2)
    scheduler = gallery.node.core.pipeline.scheduler
    monkeypatch.setattr(scheduler, "run_now", lambda *_: False)
    monkeypatch.setattr(scheduler, "submit", lambda *_: None)
    for _ in range(CONNECTIONS + 2 * SPARE):
        gallery.get()
    assert gallery.get("/").status == 200
    assert gallery.node.core.counters.evicted == 0


def test_a_request_in_a_spare_slot_does_not_wait_for_the_scheduler(
    gallery: Gallery, monkeypatch: pytest.MonkeyPatch
) -> None:
    scheduler = gallery.node.core.pipeline.scheduler
    monkeypatch.setattr(scheduler, "run_now", lambda *_: False)
    monkeypatch.setattr(scheduler, "submit", lambda *_: None)
    for _ in range(CONNECTIONS):
        Connection(gallery.node, gallery.node.site)
    assert gallery.get("/").status == 200


def accept_a_burst(node: MemoryNode, *, spare: bool = False) -> tuple[list[Connection], Mock]:
    """Let a port read a long listen backlog ten times. Return its connections and its reactor."""
    accepted: list[Connection] = []

    def accept(port: FastPort) -> None:
        accepted.extend(Connection(node, node.site) for _ in range(port.numberAccepts))

    reactor = Mock()
    port = FastPort(0, PortFactory(node.site, node.policy, spare=spare), reactor=reactor)
    port.connected = True
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tcp.Port, "doRead", accept)
        for _ in range(10):
            port.doRead()
    return accepted, reactor


def test_a_burst_of_a_proxy_waits_in_the_backlog_until_its_requests_arrive(
    gallery: Gallery,
) -> None:
    node = gallery.node
    burst, reactor = accept_a_burst(node)
    assert len(burst) == CONNECTIONS + SPARE
    assert aborted(burst) == []
    assert reactor.removeReader.called
    node.clock.advance(0.01)
    assert reactor.addReader.called
    for connection in burst:
        connection.deliver(b"GET / HTTP/1.1\r\nHost: n\r\nX-Forwarded-For: 10.0.0.1\r\n\r\n")
    assert accept_a_burst(node)[0]


def test_silent_connections_of_a_proxy_stop_a_port_only_briefly(gallery: Gallery) -> None:
    node = gallery.node
    accept_a_burst(node)
    assert not accept_a_burst(node)[0]
    assert accept_a_burst(node, spare=True)[0]
    node.clock.advance(GRACE_SECONDS)
    assert accept_a_burst(node)[0]


@pytest.mark.parametrize("place", [0, -1], ids=["regular", "spare"])
def test_a_burst_does_not_wait_for_an_idle_connection(gallery: Gallery, place: int) -> None:
    burst, _ = accept_a_burst(gallery.node)
    burst[place].deliver(b"HEAD /healthz HTTP/1.1\r\nHost: n\r\n\r\n")
    assert len(accept_a_burst(gallery.node)[0]) == 1
    assert aborted(burst) == []


def test_unfinished_requests_of_30_addresses_evict_no_unread_connection(gallery: Gallery) -> None:
    node = gallery.node
    head = b"POST / HTTP/1.1\r\nX-Forwarded-For: 10.0.0.%d\r\nContent-Length: 9\r\n\r\n"
    for number in range(CONNECTIONS + SPARE):
        Connection(node, node.site).deliver(head % (number % 30))
    assert node.policy.connections.accept_allowance() >= ACCEPTS
    assert aborted([Connection(node, node.site) for _ in range(20)]) == []


def test_a_back_end_at_the_address_of_the_proxy_stays_protected(gallery: Gallery) -> None:
    back_end = Connection(gallery.node, gallery.node.site)
    back_end.deliver(b"POST / HTTP/1.1\r\nContent-Length: 10\r\n\r\nuse-db d t")
    assert b" 200 " in back_end.taken()
    assert back_end.transport.slot.rank is SlotPriority.PROTECTED


def test_the_end_of_a_file_has_as_much_time_as_its_beginning(gallery: Gallery) -> None:
    photo = gallery.get()
    gallery.read(photo)
    photo.transport.dataBuffer = b"the last bytes"
    gallery.node.clock.advance(300)
    assert not photo.closed
    gallery.node.clock.advance(500)
    assert photo.closed
