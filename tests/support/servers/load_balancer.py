"""Caddy with deploy/postgres/Caddyfile, and a DNS server that stands in for that of Docker."""

import hmac
import random
import ssl
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from socketserver import BaseRequestHandler, UDPServer

from twisted.names import dns

from tests.support.browsers.domain import caddy
from tests.support.processes.harness import ROOT

CADDYFILE = ROOT / "deploy/postgres/Caddyfile"


@contextmanager
def load_balancer(
    directory: Path,
    port: int,
    addresses: Callable[[], Iterable[str]],
    instance_port: int,
    *other_urls: str,
    shuffle: bool = True,
) -> Iterator[ssl.SSLContext]:
    """Serve instances at ``https://localhost:PORT``, and yield a TLS context that trusts Caddy.

    :param addresses: returns the IP addresses that the DNS has now.
    :param other_urls: further addresses of the site.
    :param shuffle: whether each DNS response has a new random order, as those of Docker do.
    """
    with _dns_server(addresses, shuffle) as resolver:
        upstreams = f"dynamic a app.test. {instance_port} {{\nresolvers {resolver}"
        text = CADDYFILE.read_text().replace("dynamic a app 3013 {", upstreams)
        text = text.replace("\tservers {", "auto_https disable_redirects\nservers {")
        written = directory / "written"
        written.write_text(text)
        domain = ", ".join([f"localhost:{port}", *other_urls])
        with caddy(directory, port, written, DOMAIN=domain) as trust:
            yield trust


def sticky_cookie(address: str, instance_port: int) -> str:
    """Return the value of the cookie ``instance`` that selects the instance at an IP address."""
    return hmac.new(b"", f"{address}:{instance_port}".encode(), "sha256").hexdigest()


@contextmanager
def _dns_server(addresses: Callable[[], Iterable[str]], shuffle: bool) -> Iterator[str]:
    """Resolve every name to the addresses, and yield the server's ``host:port``."""

    class DnsHandler(BaseRequestHandler):
        def handle(self) -> None:
            data, connection = self.request
            message = dns.Message()
            message.fromStr(data)
            (query,) = message.queries
            message.answer = message.auth = message.recAv = 1
            message.additional = []
            if query.type == dns.A:
                name = query.name.name
                records = [dns.Record_A(address) for address in sorted(addresses())]
                if shuffle:
                    random.shuffle(records)
                message.answers = [dns.RRHeader(name, payload=record) for record in records]
            connection.sendto(message.toStr(), self.client_address)

    with UDPServer(("127.0.0.1", 0), DnsHandler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()
