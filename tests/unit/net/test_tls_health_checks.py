"""A node that runs one long task after another still responds to health checks over TLS."""

import ssl
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.ssl import PrivateCertificate
from twisted.protocols.tls import TLSMemoryBIOFactory

from nuntwist.core.sessions.cpu_usage import HANDSHAKES, NOT_LOGGED_IN
from nuntwist.net.tls import ReloadableContext
from nuntwist.net.tls_transport import TlsTransport
from nuntwist.testing import MemoryNode, MemoryTransport
from tests.support.cases import one_measured
from tests.support.inputs.certificates import Authority

ADDRESS = "192.168.1.1"
READ_SECONDS = 0.0009
"""The simulated cost of decrypting one read."""
CLIENT_PATIENCE = 4.0
"""The seconds after which a client leaves a node that has not responded to its health check."""


class HealthCheck:
    """A client that connects and requests ``/healthz``, on the clock of the node."""

    def __init__(
        self, node: MemoryNode, factory: TLSMemoryBIOFactory, trust: ssl.SSLContext
    ) -> None:
        self.passed_at = float("inf")
        self._clock = node.clock
        self._transport = MemoryTransport()
        self._server: Any = factory.buildProtocol(self._transport.getPeer())
        self._server.makeConnection(self._transport)
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._client = trust.wrap_bio(self._incoming, self._outgoing, server_hostname="127.0.0.1")
        self._steps = [self._client.do_handshake, self._request, self._read_response]
        decrypt = self._server.getHandle().bio_write

        def decrypt_slowly(data: bytes) -> None:
            node.clock.now += READ_SECONDS
            decrypt(data)

        self._server.getHandle().bio_write = decrypt_slowly
        self._poll()

    def _request(self) -> None:
        self._client.write(b"HEAD /healthz HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")

    def _read_response(self) -> None:
        assert self._client.read().startswith(b"HTTP/1.1 200")
        self.passed_at = self._clock.seconds()

    def _poll(self) -> None:
        self._incoming.write(self._transport.value())
        self._transport.clear()
        with suppress(ssl.SSLWantReadError):
            self._steps[0]()
            del self._steps[0]
        if self._outgoing.pending and self._transport.producerState == "producing":
            self._server.dataReceived(self._outgoing.read())
        if self._steps:
            self._clock.callLater(0.02, self._poll)


@pytest.mark.parametrize("task_seconds", one_measured([0.1, 0.4]))
@pytest.mark.parametrize("caller", ["back end", "visitor"])
def test_a_crowd_at_one_address_passes_its_health_checks_between_long_tasks(
    tmp_path: Path, caller: str, task_seconds: float
) -> None:
    node = MemoryNode()
    scheduler = node.core.pipeline.scheduler
    authority = Authority(tmp_path / "ca")
    key, certificate = authority.issue(tmp_path / "node")
    identity = PrivateCertificate.loadPEM(key.read_bytes() + certificate.read_bytes())
    context = ReloadableContext(identity.options())
    factory = TLSMemoryBIOFactory(context, False, node.site, node.clock)
    factory.protocol = TlsTransport
    trust = ssl.create_default_context(cafile=authority.file)

    def long_task() -> None:
        node.clock.now += task_seconds
        scheduler.trusted_at = scheduler.seconds()

    # The crowd has just connected, so its address is heavy.
    for user in (HANDSHAKES, NOT_LOGGED_IN):
        scheduler.charge(scheduler.accounts.of(ADDRESS, user), 0.5)
    for number in range(100):
        account = scheduler.accounts.of(ADDRESS, number) if caller == "visitor" else None
        scheduler.submit(account, long_task)
    began = scheduler.seconds()
    checks = [HealthCheck(node, factory, trust) for _ in range(200)]
    while scheduler.seconds() < began + CLIENT_PATIENCE:
        node.clock.advance(0.01)
    assert sum(check.passed_at < began + CLIENT_PATIENCE for check in checks) == 200
