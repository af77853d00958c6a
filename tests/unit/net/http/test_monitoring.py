"""Access to /metrics, /healthz and /readyz, and their responses."""

from typing import Any

import pytest
from twisted.internet.address import IPv4Address, IPv6Address, UNIXAddress

from nuntwist.core.commit.replica_set import UnavailableReason
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.net.http.monitoring import ELSEWHERE
from nuntwist.net.http.server import HttpSite
from nuntwist.testing import Connection, MemoryNode
from tests.support.memory_sets.full_sync_pair import small_pieces
from tests.support.memory_sets.quiet_set import QuietSet

HERE = IPv4Address("TCP", "127.0.0.1", 4000)
THERE = IPv4Address("TCP", "192.0.2.7", 4000)
PROXY = PolicySettings(proxies=("127.0.0.1",))


def not_ready(node: Any) -> str | None:
    """Return the reason why a replica set member is not ready, or None if it is ready."""
    front = MemoryNode()
    front.monitoring.replica_set = lambda: node.core.replica_set
    status, _, text = ask(front, "/readyz")
    return None if status == 200 else text.removeprefix("not ready: ").strip()


def ask(
    node: MemoryNode,
    path: str,
    peer: object = HERE,
    method: str = "GET",
    site: HttpSite | None = None,
    version: str = "1.1",
    **headers: str,
) -> tuple[int, dict[str, str], str]:
    """Make a request, and return the status, the headers in lower case, and the body."""
    connection = Connection(node, site or node.site)
    connection.transport.peerAddr = peer
    sent = {"host": "localhost:3013"} | headers
    lines = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in sent.items())
    connection.deliver(f"{method} {path} HTTP/{version}\r\n{lines}\r\n".encode())
    head, _, body = connection.taken().decode().partition("\r\n\r\n")
    connection.close()
    status, *reported = head.split("\r\n")
    return (
        int(status.split()[1]),
        dict(notification.lower().split(": ", 1) for notification in reported),
        body,
    )


@pytest.mark.parametrize("peer", [HERE, THERE])
def test_health_and_readiness_checks_are_open_to_any_address(peer: object) -> None:
    node = MemoryNode()
    for path, response in (("/healthz", "ok\n"), ("/readyz", "ready\n")):
        status, headers, body = ask(node, path, peer)
        assert (status, body) == (200, response)
        assert headers["cache-control"] == "no-store"
        status, headers, body = ask(node, path, peer, "HEAD")
        assert (status, headers["content-length"], body) == (200, str(len(response)), "")


def test_a_node_of_a_replica_set_names_itself_in_logins_and_readiness_checks() -> None:
    node = MemoryNode()
    node.admin("create-db board tok").close()
    page = node.page("board")
    assert "node" not in page.call("login", database="board", token="tok")
    assert "nuntwist-node" not in ask(node, "/readyz")[1]
    node.core.info.public_id = node.monitoring.public_id = "a1"
    assert page.call("login", database="board", token="tok")["node"] == "a1"
    _, headers, _ = ask(node, "/readyz", method="HEAD")
    assert headers["nuntwist-node"] == "a1"
    assert headers["access-control-expose-headers"] == "nuntwist-node"


@pytest.mark.parametrize("queue", ["is_busy", "keeps_clients_waiting"])
def test_an_overloaded_node_invites_no_clients_while_its_queue_is_long(
    queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = MemoryNode()
    node.monitoring.public_id = "a1"
    monkeypatch.setattr(Scheduler, "is_overloaded", True)
    assert "nuntwist-node" in ask(node, "/readyz")[1]
    monkeypatch.setattr(Scheduler, queue, True)
    status, headers, _ = ask(node, "/readyz")
    assert status == 200
    assert "nuntwist-node" not in headers


def test_metrics_have_the_type_that_prometheus_reads() -> None:
    status, headers, body = ask(MemoryNode(), "/metrics")
    assert status == 200
    assert headers["content-type"] == "text/plain; version=0.0.4; charset=utf-8"
    assert "\nnuntwist_is_primary 1.0\n" in body
    status, headers, body = ask(MemoryNode(), "/metrics", method="HEAD")
    assert status == 200
    assert int(headers["content-length"]) > 1000
    assert body == ""


@pytest.mark.parametrize(
    ("peer", "headers", "policy", "shown"),
    [
        (HERE, {}, None, True),
        (IPv6Address("TCP", "::1", 4000), {"host": "[::1]:3013"}, None, True),
        (UNIXAddress("/run/nun.sock"), {}, None, True),
        (THERE, {}, None, False),
        (THERE, {"x_forwarded_for": "127.0.0.1"}, None, False),
        # A proxy on this machine may be forwarding a remote client.
        (HERE, {"x_forwarded_for": "192.0.2.7"}, None, False),
        (HERE, {"x_forwarded_for": "127.0.0.1"}, None, False),
        (HERE, {"forwarded": "for=127.0.0.1"}, None, False),
        (HERE, {"x_real_ip": "127.0.0.1"}, None, False),
        (HERE, {"via": "1.1 proxy"}, None, False),
        (HERE, {"host": "db.example.com"}, None, False),
        (HERE, {"host": "]"}, None, False),
        # Behind a trusted proxy, the forwarded address decides.
        (HERE, {"x_forwarded_for": "192.0.2.7"}, PROXY, False),
        (HERE, {"x_forwarded_for": "127.0.0.1, 192.0.2.7"}, PROXY, False),
        (HERE, {"x_forwarded_for": "127.0.0.2"}, PROXY, True),
    ],
)
def test_metrics_are_served_only_to_local_clients(
    peer: object, headers: dict[str, str], policy: PolicySettings | None, shown: bool
) -> None:
    status, _, body = ask(MemoryNode(policy=policy), "/metrics", peer, **headers)
    assert status == (200 if shown else 403)
    assert ("nuntwist_" in body) is shown
    if not shown:
        assert body == ELSEWHERE.decode()


def test_monitoring_responses_allow_no_cross_origin_reads() -> None:
    """A local browser counts as a local client, even while it shows a remote web page."""
    for path in ("/metrics", "/healthz", "/readyz"):
        status, headers, _ = ask(MemoryNode(), path, origin="https://evil.example")
        assert status == 200
        assert "access-control-allow-origin" not in headers


def test_metrics_are_refused_to_a_proxy_that_adds_no_header() -> None:
    """With only ``proxy_pass``, nginx adds no header, but its use of HTTP/1.0 gives it away."""
    headers = {"host": "127.0.0.1:3013", "connection": "close"}
    assert ask(MemoryNode(), "/metrics", **headers)[0] == 200
    assert ask(MemoryNode(), "/metrics", version="1.0", **headers)[0] == 403
    assert ask(MemoryNode(), "/readyz", version="1.0", **headers)[0] == 200


def test_a_dedicated_metrics_port_serves_any_address_and_runs_no_commands() -> None:
    node = MemoryNode()
    site = HttpSite(node.monitoring, node.policy, node.clock, 0, node.core.pipeline)
    for path in ("/metrics", "/healthz", "/readyz"):
        assert ask(node, path, THERE, site=site, host="db.example.com")[0] == 200
    assert ask(node, "/", THERE, site=site)[0] == 404
    connection = Connection(node, site)
    connection.deliver(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\r\nping")
    assert connection.taken().startswith(b"HTTP/1.1 413 ")


@pytest.mark.parametrize("path", ["/metrics", "/healthz", "/readyz"])
def test_monitoring_paths_run_no_commands(path: str) -> None:
    """This makes it safe for a proxy to expose these paths."""
    node = MemoryNode()
    head, response = node.request(b"POST", "auth nun nun-pwd; create-db d t", path=path.encode())
    assert head.startswith(b"HTTP/1.1 405 ")
    assert b"\r\nallow: get, head\r\n" in head.lower()
    assert b"POST commands to /" in response
    assert b"d" not in node.core.catalogue.by_name


def test_monitoring_requests_are_not_counted_as_clients() -> None:
    node = MemoryNode()
    for path in ("/metrics", "/healthz", "/readyz"):
        ask(node, path)
        ask(node, path, THERE)
    counters = node.core.counters
    assert (counters.connections, counters.failed_logins, counters.commands) == (0, 0, {})


def test_a_node_that_stops_is_not_ready() -> None:
    node = MemoryNode()
    node.core.replica_set.impose(UnavailableReason("this node is stopping"))
    assert ask(node, "/readyz")[::2] == (503, "not ready: this node is stopping\n")
    assert ask(node, "/readyz", method="HEAD")[0] == 503
    assert ask(node, "/healthz")[0] == 200


def test_a_replica_set_is_ready_only_while_it_has_a_primary() -> None:
    set_ = QuietSet()
    set_.start(1)
    assert not_ready(set_.nodes[1]) == "no primary is known"
    set_.start(2, 3)
    set_.until(set_.is_formed)
    set_.run(1.0)
    assert [not_ready(node) for node in set_.nodes.values()] == [None] * 3
    survivor, *dead = set_.places
    for place in dead:
        set_.nodes[place].crash()
    set_.run(5.0)
    assert not_ready(set_.nodes[survivor]) == "no primary is known"


@pytest.mark.many_cases
def test_a_node_is_not_ready_before_it_has_a_full_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    small_pieces(monkeypatch)
    set_ = QuietSet(max_oplog_bytes=200 << 10)
    set_.start(1, 2)
    set_.until(lambda: len(set_.primaries()) == 1)
    set_.run(5.0)
    (primary,) = set_.primaries()
    values = [f"set k{number} {'x' * 200}" for number in range(400)]
    set_.ask(primary, "create-db d t", "use-db d t", *values)
    for place in (1, 2):
        node = set_.nodes[place].node
        node.core.snapshots.take_changed()
        set_.run(1.0)
        node.core.pipeline.journal.log.trim(node.core.snapshots.trimmable_index(), 0)
        set_.run(1.0)
        set_.network.delays[place, 3] = (0.1, 0.2)
    set_.start(3)
    sender = set_.nodes[primary].member.services.sync_sender
    set_.until(lambda: sender.count == 1)
    set_.run(0.05)
    assert not_ready(set_.nodes[3]) == "a full sync from the primary is under way"
    set_.until(set_.is_formed)
    set_.run(1.0)
    assert not_ready(set_.nodes[3]) is None


def test_a_secondary_whose_disk_is_full_is_not_ready() -> None:
    """The secondary cannot store changes, so its clients would receive none. On a primary with a
    full disk, in contrast, reads and watches still work."""
    set_ = QuietSet()
    primary = set_.form()
    set_.ask(primary, "create-db d t")
    set_.until(set_.is_formed)
    secondary = next(place for place in set_.places if place != primary)
    disk = set_.nodes[secondary].disk
    disk.room = 0
    set_.ask(primary, "use-db d t", "set k 1")
    set_.run(0.3)
    assert not_ready(set_.nodes[secondary]) == "this node cannot write its log"
    set_.run(0.7)
    assert not_ready(set_.nodes[secondary]) == "this node is not in sync with its primary"
    disk.room = None
    set_.run(3.0)
    assert not_ready(set_.nodes[secondary]) is None


def test_a_page_of_any_origin_may_read_only_the_status_of_health_checks() -> None:
    for request in ("HEAD /healthz", "HEAD /readyz", "GET /readyz", "HEAD /metrics"):
        method, path = request.split()
        headers = ask(MemoryNode(), path, method=method)[1]
        is_readable = "access-control-allow-origin" in str(headers).lower()
        assert is_readable == (method == "HEAD" and path != "/metrics")
