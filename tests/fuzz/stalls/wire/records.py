"""A TLS client that can send records without application data, such as key updates.

OpenSSL does the handshake. With TLS 1.3 this module then encrypts the records itself (RFC 8446,
sections 5.2 and 7), because pyOpenSSL can send neither a KeyUpdate nor an empty record.
"""

import hmac
from contextlib import suppress
from functools import cache
from typing import Final

from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from OpenSSL import SSL

_ALERT, _HANDSHAKE, _DATA = b"\x15", b"\x16", b"\x17"
_RECORD: Final = 16 << 10
_FILLERS: Final = {
    "key updates": (_HANDSHAKE, b"\x18\x00\x00\x01\x00"),
    "requested key updates": (_HANDSHAKE, b"\x18\x00\x00\x01\x01"),
    "empty records": (_DATA, b""),
    "warnings": (_ALERT, b"\x01\x5a"),
}
UNFINISHED: Final = ("hello", "hello in single bytes", "hello and cipher changes")
"""The kinds of client that never complete the TLS handshake."""
KINDS: Final = (*_FILLERS, *UNFINISHED, "single bytes", "renegotiations")
"""The kinds of TLS client that misbehave. A normal client has the kind ``full records``."""
MOST_RECORDS: Final = 5_000
"""The maximum number of extra TLS records on one connection. The node needs about two socket reads
to receive that many."""


@cache
def _context(version: int) -> SSL.Context:
    context = SSL.Context(SSL.TLS_CLIENT_METHOD)
    context.set_max_proto_version(version)
    context.set_tls13_ciphersuites(b"TLS_AES_128_GCM_SHA256")
    context.set_keylog_callback(lambda connection, line: connection.get_app_data().note_key(line))
    return context


def _expand(secret: bytes, label: bytes, size: int) -> bytes:
    label = b"tls13 " + label
    info = size.to_bytes(2) + bytes((len(label),)) + label + b"\x00\x01"
    return hmac.digest(secret, info, "sha256")[:size]


class TlsClient:
    """The client side of a TLS connection. It only converts bytes; the caller does the socket I/O.

    :param kind: one of ``KINDS``, or ``full records``.
    """

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.is_established = False
        self._is_old = kind == "renegotiations"
        version = SSL.TLS1_2_VERSION if self._is_old else SSL.TLS1_3_VERSION
        self._connection = SSL.Connection(_context(version))
        self._connection.set_app_data(self)
        self._connection.set_connect_state()

    def note_key(self, line: bytes) -> None:
        """Extract the client's traffic secret from a line of OpenSSL's key log."""
        if line.startswith(b"CLIENT_TRAFFIC_SECRET_0"):
            self._use(bytes.fromhex(line.split()[2].decode()))

    def shake(self, received: bytes) -> bytes:
        """Continue the handshake, and return the bytes to send."""
        if received:
            self._connection.bio_write(received)
        with suppress(SSL.WantReadError):
            self._connection.do_handshake()
            self.is_established = True
        return self._output()

    def renegotiate(self) -> bytes:
        """Begin another handshake, and return the bytes to send."""
        self.is_established = False
        self._connection.renegotiate()
        return self.shake(b"")

    def decrypt(self, received: bytes) -> bytes:
        """Decrypt received bytes, and return the next application data, if there is any."""
        self._connection.bio_write(received)
        with suppress(SSL.WantReadError):
            return self._connection.recv(_RECORD)
        return b""

    def unfinished(self, count: int) -> bytes:
        """Return the beginning of a handshake, for a kind in ``UNFINISHED``."""
        hello = self.shake(b"")
        if self.kind == "hello in single bytes":
            return b"".join(b"\x16\x03\x01\x00\x01%c" % byte for byte in hello[5:])
        return hello + b"\x14\x03\x03\x00\x01\x01" * (0 if self.kind == "hello" else count)

    def encrypt(self, data: bytes, count: int = 0) -> bytes:
        """Encrypt ``data``, preceded by ``count`` abusive records of the type that ``kind``
        selects."""
        if self._is_old:
            self._connection.sendall(data)
            return self._output()
        records = []
        if self.kind == "single bytes":
            records = [self._seal(_DATA, bytes((byte,))) for byte in data[:count]]
            data = data[count:]
        elif self.kind in _FILLERS:
            records = [self._seal(*_FILLERS[self.kind]) for _ in range(count)]
        for start in range(0, len(data), _RECORD):
            records.append(self._seal(_DATA, data[start : start + _RECORD]))
        return b"".join(records)

    def _output(self) -> bytes:
        parts = []
        with suppress(SSL.WantReadError):
            while True:
                parts.append(self._connection.bio_read(_RECORD))
        return b"".join(parts)

    def _use(self, secret: bytes) -> None:
        self._secret = secret
        self._cipher = AESGCM(_expand(secret, b"key", 16))
        self._iv = int.from_bytes(_expand(secret, b"iv", 12))
        self._sequence = 0

    def _seal(self, content_type: bytes, content: bytes) -> bytes:
        head = b"\x17\x03\x03" + (len(content) + 17).to_bytes(2)
        nonce = (self._iv ^ self._sequence).to_bytes(12)
        record = head + self._cipher.encrypt(nonce, content + content_type, head)
        self._sequence += 1
        if content_type == _HANDSHAKE:
            self._use(_expand(self._secret, b"traffic upd", 32))
        return record
