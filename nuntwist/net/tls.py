"""TLS: certificates that are reloaded while a node runs, and the reasons of failed handshakes.

A listener with TLS has its key and certificate from an endpoint string (``ssl:…``). Each new
connection asks :class:`ReloadableContext` for them. SIGHUP reads them again
(:class:`Certificates`); if that fails the old ones stay. Open connections keep what they have. The
log warns of a certificate that is about to expire when a listener opens, when it is reloaded, and
once a day.

Where a replica set has a certificate authority of its own (``NUN_PEER_CA``), the TCP listeners
request a certificate from every client. Clients need none. If there is one, that authority must
have signed it, or the handshake fails: its owner may connect as a node.

OpenSSL says little about a failed handshake. :func:`failed_tls` turns it into a sentence for an
operator, with what can be done.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

from cryptography import x509
from OpenSSL import SSL
from OpenSSL.crypto import X509
from OpenSSL.crypto import Error as CertificateError
from service_identity import VerificationError
from twisted.internet.endpoints import serverFromString
from twisted.internet.interfaces import IOpenSSLContextFactory
from twisted.internet.protocol import Factory, connectionDone
from twisted.internet.ssl import Certificate, trustRootFromCertificates
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.protocols.tls import BufferingTLSTransport, TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from zope.interface import implementer

from nuntwist.base.clock import IClock
from nuntwist.errors import StartError, counted, reason_of

HTTP_REQUESTS: Final = tuple(
    method + b" /" for method in (b"GET", b"POST", b"PUT", b"HEAD", b"OPTIONS", b"DELETE", b"PATCH")
)
TLS_RECORD: Final = b"\x16\x03"
"""The first bytes of a TLS handshake."""
TLS_SPOKEN: Final = (
    "the client used TLS, and this port does not: connect with tcp://, http:// or ws://, or let the"
    " port listen with TLS (ssl:...)"
)
"""Logged for a client that uses TLS on a port without it."""
NO_TLS: Final = b"this port does not speak TLS"
"""The answer to such a client. Its TLS library reports at once that this is no TLS."""
TLS_NEEDED: Final = b"this port speaks TLS: connect with https://, wss:// or TLS"
"""The answer to a client without TLS on a port with it."""
VERIFY_FAILED: Final = "certificate verify failed"
NO_TLS_SPOKEN: Final = "no TLS, which this port needs"
OLD_TLS: Final = "the client has no TLS 1.2 or later, or no cipher in common with this node"
NOT_TRUSTED: Final = (
    "the client does not trust the certificate of this node: it may have expired, have another"
    " name, or be of an authority that the client does not know"
)
_CLIENT_ERRORS: Final = {
    "http request": "HTTP without TLS: use https:// or wss://",
    **dict.fromkeys(("wrong version number", "unexpected message"), NO_TLS_SPOKEN),
    **dict.fromkeys(("unsupported protocol", "version too low", "no shared cipher"), OLD_TLS),
    **dict.fromkeys(
        ("alert unknown ca", "alert certificate", "alert bad certificate"), NOT_TRUSTED
    ),
    "alert unsupported certificate": (
        "the certificate of this node is not for servers: its extended key usage needs serverAuth"
    ),
}
"""Why a handshake with a client has failed, by a part of the error of OpenSSL."""
UNKNOWN_ERROR: Final = (
    '"{}" (from OpenSSL): to see the whole handshake, run "openssl s_client -connect HOST:PORT"'
)
BAD_CERTIFICATE: Final = (
    "a certificate that cannot be used: it has to be valid now, be for clients (clientAuth), and be"
    " signed by an authority in NUN_PEER_CA"
)


def failed_tls(transport: Any, reason: Failure) -> tuple[str, bool] | None:
    """Find out why the handshake of a lost connection has failed.

    :param reason: the argument of its ``connectionLost``.
    :return: the reason (one of a few fixed phrases), and whether it failed because
        of the client's certificate; None if there was no handshake, it was done, or the client has
        closed the connection.
    """
    if not isinstance(transport, TLSMemoryBIOProtocol) or not reason.check(SSL.Error):
        return None
    connection: Any = transport.getHandle()
    if connection is None or connection.get_peer_finished() is not None:
        return None
    said = error_text(reason)
    if VERIFY_FAILED in said:
        return BAD_CERTIFICATE, True
    known = (why for word, why in _CLIENT_ERRORS.items() if word in said)
    return next(known, UNKNOWN_ERROR.format(said)), False


def error_text(reason: Failure) -> str:
    """The message of a failure for an operator, without names of functions."""
    error = reason.value
    if isinstance(error, SSL.Error):
        # OpenSSL gives a list of (library, function, reason); current versions leave the function
        # empty.
        errors = error.args[0] if error.args and isinstance(error.args[0], list) else []
        return ", ".join(str(one[-1]) for one in errors) or "TLS failed"
    if isinstance(error, VerificationError):
        return "the certificate has another name"
    return reason.getErrorMessage()


def select_protocol(connection: Any, offered: Sequence[bytes]) -> Any:
    """Choose one of the protocols that a client offers in its handshake (ALPN).

    :return: HTTP/1.1 if it is offered, which WebSocket needs too; otherwise none, and the handshake
        goes on without: this refuses no client.
    """
    return b"http/1.1" if b"http/1.1" in offered else SSL.NO_OVERLAPPING_PROTOCOLS


@implementer(IOpenSSLContextFactory)
class ReloadableContext:
    """Gives each connection the current key and certificate.

    :param peer_ca: as for :func:`read_authorities`; empty to ask no client for a certificate.
    :ivar current: the context factory with them.
    """

    def __init__(self, current: Any, peer_ca: str = "") -> None:
        self._peer_ca = peer_ca
        self.replace(current)

    def replace(self, current: Any) -> None:
        """Use another key and certificate for new connections, if they belong together."""
        if self._peer_ca:
            current.trustRoot = trustRootFromCertificates(read_authorities(self._peer_ca))
            current.verify, current.requireCertificate = True, False
        # Twisted's own callback ends the handshake with an internal error where a client offers
        # protocols, as browsers do, and the factory names none of them.
        current.getContext().set_alpn_select_callback(select_protocol)
        self.current = current

    def getContext(self) -> SSL.Context:
        context: SSL.Context = self.current.getContext()
        return context


class TlsTransport(BufferingTLSTransport):
    """TLS over a connection, which leaves no cycle of references when it is closed.

    Twisted's own leaves two, each with the connection in it: the error that ended it refers to the
    frame that has caught it, and the producer refers to the protocol.
    """

    transport: Any
    _begun = False

    def dataReceived(self, data: bytes) -> None:
        """Handle input; a client without TLS gets an answer in clear text."""
        if not self._begun:
            self._begun = True
            if data.startswith(HTTP_REQUESTS):
                self.transport.write(
                    b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Type: text/plain\r\n"
                    b"Content-Length: %d\r\n\r\n%b\n" % (len(TLS_NEEDED) + 1, TLS_NEEDED)
                )
            elif data[:1].isalpha():
                self.transport.write(b"error %b \n" % TLS_NEEDED)
        super().dataReceived(data)

    def _tlsShutdownFinished(self, reason: Failure | None) -> None:
        if reason is not None:
            reason.cleanFailure()
        super()._tlsShutdownFinished(reason)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        super().connectionLost(reason)
        self._producer = None
        self._appSendBuffer = []


def read_authorities(path: str) -> list[Certificate]:
    """Read certificates of authorities.

    :param path: a PEM file, or a directory of ``.pem`` files, which may hold keys too.
    :raise OSError: if they cannot be read.
    :raise ValueError: if there are none.
    """
    place = Path(path)
    files = sorted(place.glob("*.pem")) if place.is_dir() else [place]
    texts = (file.read_bytes() for file in files)
    certificates = (
        x509.load_pem_x509_certificates(text) for text in texts if b"BEGIN CERT" in text
    )
    found = [Certificate(X509.from_cryptography(one)) for some in certificates for one in some]
    if not found:
        raise ValueError("there is no certificate in it")
    return found


def switch_protocol(transport: Any, protocol: Any, data: bytes) -> None:
    """Let another protocol take over a connection, with or without TLS.

    :param data: the input that has been read already, which the new protocol gets first.
    """
    if isinstance(transport, TLSMemoryBIOProtocol):
        transport.wrappedProtocol = protocol
    else:
        transport.protocol = protocol
    protocol.makeConnection(transport)
    protocol.dataReceived(data)


def has_certificate(transport: Any) -> bool:
    """Whether the other side of a connection has a certificate."""
    return (
        isinstance(transport, TLSMemoryBIOProtocol) and transport.getPeerCertificate() is not None
    )


def read_context(endpoint: str) -> Any:
    """Read the key and the certificate that an endpoint string names.

    :return: for :attr:`ReloadableContext.current`.
    :raise Exception: whatever Twisted and OpenSSL raise for what cannot be used.
    """
    found: list[Any] = []
    # This object replaces the reactor, so that the endpoint is parsed but no port is opened.
    reader: Any = SimpleNamespace(
        listenSSL=lambda *_, contextFactory, **options: found.append(contextFactory)
    )
    serverFromString(reader, endpoint).listen(Factory())
    return found[0]


ENDPOINT_ERRORS: Final = (
    *(ValueError, TypeError, AttributeError, LookupError, ImportError, OSError),
    *(SSL.Error, CertificateError),
)
"""Raised by the parsers of endpoints for invalid strings, and for files that cannot be used."""
CHECK_SECONDS: Final = 86_400.0
"""How often the expiry of certificates is checked."""
WARNING: Final = timedelta(days=14)
"""How long before it expires the log warns of a certificate."""


class Certificates:
    """The certificates of a node's listeners, and those of the authority for nodes.

    :param peer_ca: the certificates of that authority, as for :func:`read_authorities`; empty if
        there is none.
    """

    _log = Logger()

    def __init__(self, clock: IClock, peer_ca: str) -> None:
        self._clock = clock
        self._peer_ca = peer_ca
        self._listeners: list[tuple[str, ReloadableContext]] = []
        self._daily = LoopingCall(self.check_expiry)

    def check_authority(self) -> None:
        """Check the certificates of the authority for nodes.

        :raise StartError: if they cannot be used.
        """
        try:
            self._check_authority()
        except ENDPOINT_ERRORS as error:
            raise StartError(f"NUN_PEER_CA is {self._peer_ca!r}: {reason_of(error)}.") from None

    def add(self, endpoint: str, context: ReloadableContext) -> None:
        """Add the certificate of a listener, with the endpoint string that names it."""
        self._listeners.append((endpoint, context))
        self._check_listener(endpoint, context)

    def start(self) -> None:
        """Check the expiry once a day."""
        self._daily.clock = self._clock
        self._daily.start(CHECK_SECONDS, now=False)

    def stop(self) -> None:
        if self._daily.running:
            self._daily.stop()

    def reload(self) -> None:
        """Read keys and certificates again, for new connections."""
        if not self._listeners:
            self._log.info("SIGHUP reloads certificates; there are none")
        for endpoint, context in self._listeners:
            try:
                context.replace(read_context(endpoint))
                self._log.info("reloaded the certificate of {endpoint}", endpoint=endpoint)
            except ENDPOINT_ERRORS as error:
                self._log.error(
                    "the certificate of {endpoint} cannot be reloaded: {why}; the previous one"
                    " stays in use",
                    endpoint=endpoint,
                    why=reason_of(error),
                )
        self.check_expiry()

    def check_expiry(self) -> None:
        """Warn of all certificates that have expired, or soon will."""
        for endpoint, context in self._listeners:
            self._check_listener(endpoint, context)
        try:
            self._check_authority()
        except ENDPOINT_ERRORS as error:
            self._log.error(
                "NUN_PEER_CA is {path}: {why}; the listeners keep what they have read before",
                path=self._peer_ca,
                why=reason_of(error),
            )

    def _check_listener(self, endpoint: str, context: ReloadableContext) -> None:
        # Endpoints of other packages may have none.
        certificate = getattr(context.current, "certificate", None)
        if certificate is not None:
            self._check(certificate.to_cryptography(), endpoint, "replace it and send SIGHUP")

    def _check_authority(self) -> None:
        """Warn only if all certificates of the authority expire soon; an old one may have a
        successor."""
        if self._peer_ca:
            roots = [one.original.to_cryptography() for one in read_authorities(self._peer_ca)]
            last = max(roots, key=lambda one: one.not_valid_after_utc)
            whose = "the authority for nodes (NUN_PEER_CA)"
            self._check(last, whose, "add a new one to it on all nodes, and send SIGHUP")

    def _check(self, certificate: x509.Certificate, whose: str, remedy: str) -> None:
        now = datetime.fromtimestamp(self._clock.wall(), UTC)
        since, until = certificate.not_valid_before_utc, certificate.not_valid_after_utc
        if since <= now <= until - WARNING:
            return
        if since <= now <= until:
            problem = f"expires in {counted((until - now).days, 'day')}, on {until:%Y-%m-%d %H:%M}"
        else:
            problem = f"is valid from {since:%Y-%m-%d %H:%M} to {until:%Y-%m-%d %H:%M}"
        self._log.warn(
            "the certificate of {whose} {problem} UTC; {remedy}",
            whose=whose,
            problem=problem,
            remedy=remedy,
        )
