"""The node forwards requests to the accounts server, and shields it from its clients."""

import json
from dataclasses import replace
from typing import Any
from unittest import mock

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import ISSLTransport
from twisted.logger import capturedLogs, formatEvent
from zope.interface import alsoProvides

from nuntwist.app import accounts_proxy as proxy
from nuntwist.net.http.router import HttpResource
from nuntwist.net.http.server import HttpSite
from nuntwist.net.proxy import TrustedProxies
from nuntwist.testing import Connection, MemoryNode

OK = b"HTTP/1.0 200 OK\r\nSet-Cookie: a=1\r\nSet-Cookie: b=2\r\nConnection: close\r\n\r\nhello"
KEEP_ALIVE = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello"
SENDER = "192.168.1.1"


class Site:
    """A node with the proxy, and the endpoint of a fake accounts server."""

    def __init__(self) -> None:
        node = self.node = MemoryNode()
        pipeline = node.core.pipeline
        node.core.provider_keys = mock.Mock(is_accounts_token=lambda text: text == b"valid")
        accounts = proxy.AccountsProxy(self, node.core, None)
        node.monitoring.handlers = [accounts]
        root = HttpResource(pipeline)
        self.http = HttpSite(root, node.policy, node.clock, 1 << 20, pipeline, [accounts])
        self.upstream: list[Connection] = []

    def connect(self, factory: Any) -> Deferred[Any]:
        self.upstream.append(Connection(self.node, factory))
        return succeed(self.upstream[-1].protocol)

    def post(self, header: str = "Accept: */*", method: str = "POST") -> Connection:
        client = Connection(self.node, self.http)
        client.deliver(f"{method} /accounts/token?a=%20 HTTP/1.1\r\n{header}\r\n\r\n".encode())
        return client

    def ask(self, number: int, token: str = "") -> Connection:
        """Ask for a token from the address with this number, and present an earlier token."""
        self.node.policy.trusted = TrustedProxies([SENDER])
        body = token and f"token={token}"
        headers = f"X-Forwarded-For: 10.0.0.{number}\r\nContent-Length: {len(body)}"
        client = Connection(self.node, self.http)
        client.deliver(f"POST /accounts/token HTTP/1.1\r\n{headers}\r\n\r\n{body}".encode())
        return client

    def respond(self, data: bytes) -> None:
        connection = self.upstream.pop(0)
        connection.deliver(data)
        connection.close()


@pytest.fixture
def site() -> Site:
    return Site()


def test_only_a_complete_request_is_forwarded_and_the_response_keeps_its_cookies(
    site: Site,
) -> None:
    client = site.post("Transfer-Encoding: chunked\r\nUpgrade: h2c\r\nCookie: a=1\r\nCookie: b=2")
    client.deliver(b"2\r\nhi\r\n")
    assert not site.upstream
    client.deliver(b"0\r\n\r\n")
    assert site.upstream[0].taken().decode().splitlines() == [
        "POST /accounts/token?a=%20 HTTP/1.1",
        "Content-Length: 2",
        "Host: ",
        f"X-Forwarded-For: {SENDER}",
        "X-Forwarded-Proto: http",
        "Cookie: a=1; b=2",
        "",
        "hi",
    ]
    site.respond(OK)
    response = client.taken()
    assert b"Set-Cookie: a=1\r\nSet-Cookie: b=2\r\n" in response
    assert b"hello" in response
    assert b"close" not in response


@pytest.mark.parametrize(("trusted", "client"), [([], SENDER), ([SENDER], "10.0.0.2")])
def test_only_a_trusted_proxy_names_the_client(site: Site, trusted: list[str], client: str) -> None:
    site.node.policy.trusted = TrustedProxies(trusted)
    site.post("X-Forwarded-For: 10.0.0.1, 10.0.0.2\r\nX_Forwarded_For: 10.0.0.1")
    request = site.upstream[0].taken().decode()
    assert f"X-Forwarded-For: {client}\r\n" in request
    assert "10.0.0.1" not in request


@pytest.mark.parametrize(("trusted", "host"), [([], "node.test"), ([SENDER], "app.test:8")])
def test_only_a_trusted_proxy_names_the_host(site: Site, trusted: list[str], host: str) -> None:
    site.node.policy.trusted = TrustedProxies(trusted)
    headers = "Host: node.test\r\nX-Forwarded-Host: app.test:8, b.test\r\nOrigin: http://app.test:8"
    site.post(headers)
    lines = site.upstream[0].taken().decode().splitlines()
    assert [line for line in lines if "Host" in line] == [f"Host: {host}"]
    page = Connection(site.node, site.http)
    page.deliver(f"OPTIONS /v1/db/app/call HTTP/1.1\r\n{headers}\r\n\r\n".encode())
    assert page.taken().split()[1] == (b"204" if trusted else b"403")


@pytest.mark.parametrize(("sent", "host"), [("localhost", "app.test"), ("b.test", "b.test")])
def test_in_development_only_a_request_for_this_machine_names_the_host(
    site: Site, sent: str, host: str
) -> None:
    policy = site.node.policy
    policy.settings = replace(policy.settings, is_for_development=True)
    policy.trusted = TrustedProxies([SENDER])
    site.post(f"Host: {sent}\r\nX-Forwarded-Host: app.test")
    assert f"Host: {host}" in site.upstream[0].taken().decode().splitlines()


def test_a_request_over_tls_is_forwarded_as_https(site: Site) -> None:
    client = Connection(site.node, site.http)
    alsoProvides(client.transport, ISSLTransport)
    client.deliver(b"GET /accounts/login/ HTTP/1.1\r\n\r\n")
    assert b"X-Forwarded-Proto: https\r\n" in site.upstream[0].taken()


def test_a_large_body_is_refused(site: Site) -> None:
    assert b" 413 " in site.post(f"Content-Length: {proxy.MAX_BODY + 1}").taken()


@pytest.mark.parametrize(
    "response",
    [b"", b"HTTP/1.0 200 OK\r\nContent-Length: 9\r\n\r\ncut", OK + bytes(proxy.MAX_RESPONSE)],
    ids=["empty", "incomplete", "large"],
)
def test_an_invalid_response_becomes_502(site: Site, response: bytes) -> None:
    client = site.post()
    site.respond(response)
    assert b" 502 " in client.taken()
    assert site.node.core.counters.accounts_failed == 1


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_a_form_gets_a_readable_error_and_only_a_get_is_reloaded(site: Site, method: str) -> None:
    client = Connection(site.node, site.http)
    client.deliver(f"{method} /accounts/login/ HTTP/1.1\r\nAccept: text/html\r\n\r\n".encode())
    site.respond(b"")
    response = client.taken()
    assert b"\r\n\r\nAccounts are unavailable." in response
    assert (b"Refresh: 10" in response) == (method == "GET")


def test_a_hall_gets_its_tokens_at_once_and_does_not_delay_another_address(site: Site) -> None:
    site.node.policy.trusted = TrustedProxies([SENDER])
    hall = [site.post("X-Forwarded-For: 10.0.0.1") for _ in range(1_400)]
    other = site.post("X-Forwarded-For: 10.0.0.2")
    assert b"X-Forwarded-For: 10.0.0.2" in site.upstream[-1].taken()
    while site.upstream:
        site.respond(OK)
    assert all(b" 200 " in client.taken() for client in [*hall, other])


def test_a_request_whose_client_has_left_counts_only_if_it_was_forwarded(site: Site) -> None:
    for client in [site.post() for _ in range(proxy.TOKEN_CONNECTIONS)]:
        client.close()
    site.node.clock.advance(proxy.TIMEOUT_SECONDS - 2)
    waiting = site.post()
    assert len(site.upstream) == proxy.TOKEN_CONNECTIONS // 2
    site.node.clock.advance(2 * proxy.TIMEOUT_SECONDS)
    assert len(site.upstream) == proxy.TOKEN_CONNECTIONS // 2 + 1
    assert b" 502 " in waiting.taken()
    assert site.node.core.counters.accounts_failed == len(site.upstream)
    assert all(connection.closed for connection in site.upstream)
    site.upstream.clear()
    client = site.post()
    site.respond(OK)
    assert b" 200 " in client.taken()


def test_a_connection_is_reused_until_it_has_been_idle(site: Site) -> None:
    for _ in range(3):
        client = site.post()
        (connection,) = site.upstream
        connection.deliver(KEEP_ALIVE)
        assert client.taken().endswith(b"\r\n\r\nhello")
    site.node.clock.advance(proxy.IDLE_SECONDS + 1)
    assert connection.closed


def test_a_connection_that_the_server_has_closed_is_not_reused(site: Site) -> None:
    for _ in range(2):
        client = site.post()
        site.respond(KEEP_ALIVE)
        assert b" 200 " in client.taken()


def test_a_request_on_a_reused_connection_is_never_sent_twice(site: Site) -> None:
    site.post()
    site.upstream[0].deliver(KEEP_ALIVE)
    client = site.post()
    site.upstream.pop().close()
    assert b" 502 " in client.taken()
    assert not site.upstream


def test_the_response_for_a_client_that_has_left_reaches_nobody_else(site: Site) -> None:
    site.post().close()
    other = site.post()
    site.upstream[0].deliver(KEEP_ALIVE)
    assert other.taken() == b""
    site.upstream[1].deliver(KEEP_ALIVE.replace(b"hello", b"yours"))
    assert other.taken().endswith(b"yours")


def test_the_connection_of_a_head_request_ends_with_its_response(site: Site) -> None:
    client = site.post(method="HEAD")
    assert b"Connection: close" in site.upstream[0].taken()
    site.respond(KEEP_ALIVE)
    response = client.taken()
    assert b"Content-Length: 5" in response
    assert response.endswith(b"\r\n\r\n")


@pytest.mark.parametrize("sent", [KEEP_ALIVE[:5], KEEP_ALIVE[:-1]], ids=["head", "body"])
def test_a_response_that_stalls_times_out_and_loses_its_connection(site: Site, sent: bytes) -> None:
    client = site.post()
    site.upstream[0].deliver(sent)
    with capturedLogs() as events:
        site.node.clock.advance(proxy.TIMEOUT_SECONDS + 1)
    assert b" 502 " in client.taken()
    assert site.upstream[0].closed
    assert ["TimeoutError" in formatEvent(event) for event in events] == [True]


@pytest.mark.parametrize(("path", "sent"), [(b"\xa4", b"%A4"), (b"//[?#", b"//[?#")])
def test_an_odd_url_is_left_to_the_accounts_server(site: Site, path: bytes, sent: bytes) -> None:
    Connection(site.node, site.http).deliver(b"GET /accounts/%b HTTP/1.1\r\n\r\n" % path)
    assert site.upstream[0].taken().startswith(b"GET /accounts/%b HTTP" % sent)


@pytest.mark.parametrize(("crowd", "other"), [("GET", "POST"), ("POST", "GET")])
def test_tokens_and_other_requests_do_not_wait_for_each_other(
    site: Site, crowd: str, other: str
) -> None:
    site.node.policy.trusted = TrustedProxies([SENDER])
    for number in range(200):
        site.post(f"X-Forwarded-For: 10.0.0.{number}", crowd)
    assert len(site.upstream) == {"POST": 8, "GET": 104}[crowd]
    site.post(method=other)
    assert site.upstream[-1].taken().startswith(other.encode())


def test_an_exception_before_the_request_is_sent_becomes_502(site: Site) -> None:
    with mock.patch.object(site, "connect", side_effect=OSError):
        assert b" 502 " in site.post().taken()


@pytest.mark.parametrize("addresses", [1, 50])
@pytest.mark.parametrize("token", ["valid", "forged"])
def test_only_a_valid_token_passes_the_newcomers(site: Site, addresses: int, token: str) -> None:
    for number in range(50):
        site.ask(number % addresses)
    site.ask(0, token)
    assert site.upstream[-1].taken().endswith(token.encode()) == (token == "valid")


def test_newcomers_are_admitted_slowly_while_the_node_is_behind(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    backlog = {0.5: 100}
    monkeypatch.setattr(proxy, "postponed_reads", lambda _, seconds: backlog[seconds])
    for number in range(20):
        site.ask(number)
    assert len(site.upstream) == 1
    site.node.clock.advance(proxy.PAUSE_SECONDS)
    assert len(site.upstream) == 2
    backlog[0.5] = 0
    site.node.clock.advance(proxy.PAUSE_SECONDS)
    assert len(site.upstream) == proxy.TOKEN_CONNECTIONS


@pytest.mark.parametrize(("addresses", "admitted"), [(30, 8), (100, 1)])
def test_the_renewals_of_a_crowd_slow_down_newcomers_but_a_flood_does_not(
    site: Site, addresses: int, admitted: int
) -> None:
    for number in range(200, 220):
        site.ask(number)
    for number in range(100):
        site.ask(number % addresses, "valid")
    waiting = min(addresses, 100 - proxy.TOKEN_CONNECTIONS)
    assert b"\nnuntwist_waiting_renewals %d.0" % waiting in site.node.monitoring.text()
    for _ in range(proxy.TOKEN_CONNECTIONS):
        site.respond(OK)
    assert sum(b"valid" not in request.taken() for request in site.upstream) == admitted


def test_the_excess_is_refused_before_pages_give_up_and_its_retries_are_spread(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proxy, "MAX_RETRY_SECONDS", 2)
    excess = [site.ask(number) for number in range(100)][proxy.TOKEN_CONNECTIONS :]
    site.node.clock.advance(19)
    bodies = [json.loads(client.taken().partition(b"\r\n\r\n")[2]) for client in excess]
    delays = [body["retry_after_ms"] for body in bodies]
    assert delays[:3] == [50, 100, 150]
    assert max(delays) == 2000


@pytest.mark.parametrize(("addresses", "is_refused"), [(1, False), (30, False), (100, True)])
def test_a_lasting_crowd_is_refused_at_once_but_not_a_burst_or_because_of_a_flood(
    site: Site, addresses: int, is_refused: bool
) -> None:
    burst = [site.ask(number % addresses) for number in range(100)]
    site.node.clock.advance(proxy.QUEUE_SECONDS)
    assert not any(client.taken() for client in burst)
    assert site.ask(200).taken().endswith(b'"retry_after_ms":50}') == is_refused
    assert not site.ask(201, "valid").taken()


def test_requests_that_wait_to_be_parsed_count_as_a_crowd(site: Site) -> None:
    assert site.http.early_refusal(unparsed=100, is_at_capacity=False) is None
    site.node.clock.advance(proxy.QUEUE_SECONDS)
    assert site.http.early_refusal(unparsed=100, is_at_capacity=False) is not None


def test_a_long_queue_that_moves_fast_refuses_nobody(site: Site) -> None:
    for number in range(250):
        client = site.ask(number)
        assert not client.taken()
        if number >= 90:
            site.respond(OK)
            site.node.clock.advance(0.05)


def test_newcomers_are_refused_for_a_while_after_a_renewal_was_postponed(site: Site) -> None:
    site.node.core.pipeline.scheduler.note_postponed_renewal()
    assert b"retry_after_ms" in site.ask(1).taken()
    site.node.clock.advance(10)
    assert not site.ask(1).taken()
