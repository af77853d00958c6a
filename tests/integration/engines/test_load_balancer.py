"""How deploy/postgres/Caddyfile selects among instances, which are small fakes here."""

import socket
import ssl
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx
import pytest

from tests.support.processes.harness import LIMIT, wait_until
from tests.support.processes.ports import free_ports
from tests.support.servers.load_balancer import load_balancer, sticky_cookie

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs all of 127.0.0.0/8")


class FakeHandler(BaseHTTPRequestHandler):
    """Responds with the address of its instance, followed by the body of the request."""

    server: FakeInstance

    def do_HEAD(self) -> None:
        instance = self.server
        instance.checks.append(f"{self.path} {self.headers}")
        if instance.stops_after_check:
            instance.fail("killed")
        self.send_response(200 if instance.is_ready or self.path == "/healthz" else 503)
        self.end_headers()

    def do_GET(self) -> None:
        if "Upgrade" not in self.headers:
            self.do_POST()
            return
        self.send_response(101)
        self.send_header("Connection", "Upgrade")
        self.send_header("Upgrade", "websocket")
        self.end_headers()
        for line in self.rfile:
            self.wfile.write(line)

    def do_POST(self) -> None:
        self.server.paths.append(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.path == "/crash":
            return
        if self.path == "/slow":
            # This is longer than the timeout of a readiness check.
            threading.Event().wait(2.5)
        with suppress(OSError):
            self.send_response(503 if self.path == "/error" else 200)
            self.end_headers()
            self.wfile.write(self.server.address.encode() + body)

    def end_headers(self) -> None:
        if self.server.is_full and self.command != "HEAD":
            self.send_header("Retry-After", "2")
        super().end_headers()

    def log_message(self, *_: object) -> None:
        """Do not log requests."""


class FakeInstance(ThreadingHTTPServer):
    """An instance that records its health ``checks``, and the ``paths`` of all other requests."""

    def __init__(self, address: str, port: int) -> None:
        super().__init__((address, port), FakeHandler)
        self.address = address
        self.is_ready = True
        self.is_full = False
        self.stops_after_check = False
        self.checks: list[str] = []
        self.paths: list[str] = []
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def fail(self, fault: str) -> None:
        if fault == "not ready":
            self.is_ready = False
            return
        self.shutdown()
        if fault == "killed":
            self.socket.close()
        elif fault == "silent":
            # Linux ignores attempts to connect while the backlog is full.
            self.socket.listen(0)
            socket.create_connection((self.address, self.server_port)).close()


class Balanced:
    """Three fake instances behind Caddy, and a browser that keeps cookies."""

    def __init__(self, directory: Path, stack: ExitStack, shuffle: bool = True) -> None:
        self._stack = stack
        self._port, self._instance_port = free_ports(2)
        self.instances: list[FakeInstance] = []
        for _ in range(3):
            self.add_instance()
        proxy = load_balancer(
            directory, self._port, self.addresses, self._instance_port, shuffle=shuffle
        )
        self._trust = stack.enter_context(proxy)
        url = f"https://localhost:{self._port}"
        self.browser = httpx.Client(
            base_url=url, verify=self._trust, trust_env=False, timeout=LIMIT
        )
        stack.enter_context(self.browser)

    def add_instance(self) -> None:
        instance = FakeInstance(f"127.0.94.{len(self.instances) + 1}", self._instance_port)
        self._stack.callback(instance.fail, "killed")
        self.instances.append(instance)

    def addresses(self) -> set[str]:
        return {instance.address for instance in self.instances}

    def cookie_of(self, instance: FakeInstance) -> dict[str, str]:
        return {"Cookie": f"instance={sticky_cookie(instance.address, self._instance_port)}"}

    def reached_without_cookie(self) -> set[str]:
        return {self.browser.get("/readyz", headers={"Cookie": ""}).text for _ in range(12)}

    def send(self, request_line: str, headers: str, body: str = "") -> ssl.SSLSocket:
        plain = socket.create_connection(("127.0.0.1", self._port), LIMIT)
        connection = self._trust.wrap_socket(plain, server_hostname="localhost")
        head = f"{request_line} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n\r\n"
        connection.sendall((head + body).encode())
        return self._stack.enter_context(connection)

    def open_websocket(self) -> ssl.SSLSocket:
        connection = self.send("GET /v1/ws", "Connection: Upgrade\r\nUpgrade: websocket")
        assert connection.recv(4096).startswith(b"HTTP/1.1 101")
        return connection


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Balanced]:
    with ExitStack() as stack:
        yield Balanced(tmp_path, stack)


@pytest.fixture
def site_with_sorted_dns(tmp_path: Path) -> Iterator[Balanced]:
    with ExitStack() as stack:
        yield Balanced(tmp_path, stack, shuffle=False)


def test_a_browser_keeps_its_instance_while_others_reach_new_ones(site: Balanced) -> None:
    first = site.browser.get("/")
    site.add_instance()
    wait_until(lambda: site.reached_without_cookie() == site.addresses(), "all instances")
    site.browser.cookies = first.cookies
    assert {site.browser.get("/app.js").text for _ in range(6)} == {first.text}
    assert site.browser.get("/metrics").status_code == 404


@pytest.mark.parametrize("fault", ["not ready", "killed", "silent", "frozen"])
def test_the_first_request_after_a_fault_moves_the_browser(site: Balanced, fault: str) -> None:
    *broken, healthy = site.instances
    for instance in broken:
        instance.fail(fault)
    response = site.browser.post("/", content=" body", headers=site.cookie_of(broken[0]))
    assert response.text == f"{healthy.address} body"
    assert site.cookie_of(healthy) == {"Cookie": f"instance={response.cookies['instance']}"}
    assert site.reached_without_cookie() == {healthy.address}


def test_pages_and_websockets_work_while_no_instance_is_ready(
    site_with_sorted_dns: Balanced,
) -> None:
    # If the order changed between them, all retries could reach the frozen instance by chance.
    site = site_with_sorted_dns
    earlier = site.open_websocket()
    frozen, *alive = site.instances
    frozen.fail("frozen")
    for instance in alive:
        instance.fail("not ready")
    page = site.browser.get("/", headers=site.cookie_of(frozen)).raise_for_status()
    assert site.browser.post("/", content=" body").text == f"{page.text} body"
    for websocket in (earlier, site.open_websocket()):
        websocket.sendall(b"ping\n")
        assert websocket.recv(4096) == b"ping\n"


def test_all_instances_serve_at_once_after_all_have_failed_a_check(site: Balanced) -> None:
    for instance in site.instances:
        instance.fail("not ready")
    site.browser.get("/").raise_for_status()
    for instance in site.instances:
        instance.is_ready = True
    assert site.reached_without_cookie() == site.addresses()


def test_no_request_of_a_visitor_takes_an_instance_out(site: Balanced) -> None:
    target = site.instances[0]
    cookie = site.cookie_of(target)
    browser = site.browser
    assert browser.get("/slow", headers=cookie).text == target.address
    assert browser.get("/error", headers=cookie).status_code == 503
    assert browser.get("/crash", headers=cookie).status_code == 502
    assert len(browser.post("/", content=bytes(8 << 20), headers=cookie).content) > 8 << 20
    chunked = f"Cookie: {cookie['Cookie']}\r\nTransfer-Encoding: chunked"
    site.send("POST /malformed", chunked, "no chunk\r\n").recv(4096)
    with site.send("POST /aborted", chunked, "1\r\na\r\n"):
        wait_until(lambda: "/aborted" in target.paths, "the request")
    assert browser.get("/?hostile", headers=cookie | {"Hostile": "hostile"}).text == target.address
    assert not any("hostile" in check for check in target.checks)


def test_a_write_that_an_instance_has_received_is_not_repeated(site: Balanced) -> None:
    assert site.browser.post("/crash").status_code == 502
    assert [path for instance in site.instances for path in instance.paths] == ["/crash"]


def test_a_write_goes_elsewhere_if_its_instance_stops_after_the_check(site: Balanced) -> None:
    stopping = site.instances[0]
    stopping.stops_after_check = True
    response = site.browser.post("/", content=" body", headers=site.cookie_of(stopping))
    assert response.text.endswith(" body")


def test_the_health_check_of_a_page_is_not_sent_twice(site: Balanced) -> None:
    site.browser.head("/readyz", headers={"Sender": "page"}).raise_for_status()
    assert not any("Sender" in check for instance in site.instances for check in instance.checks)


def test_the_checks_keep_their_connections(site: Balanced) -> None:
    # Otherwise accepting them would take all the time of an overloaded instance.
    site.browser.get("/").raise_for_status()
    checks = [check for instance in site.instances for check in instance.checks]
    assert {"Connection: close" in check for check in checks if "/readyz" in check} == {False}


def test_a_browser_leaves_an_instance_that_has_refused_it(site: Balanced) -> None:
    site.browser.post("/accounts/token")
    assert "instance" in site.browser.cookies
    for instance in site.instances:
        instance.is_full = True
    site.browser.post("/accounts/token")
    assert "instance" not in site.browser.cookies
    websocket = site.send("GET /v1/ws", "Connection: Upgrade\r\nUpgrade: websocket")
    assert b"Set-Cookie: instance=; " in websocket.recv(4096)
