"""A TLS client that encrypts its own records, so that tests can send records that a TLS library
would refuse to produce."""

import hmac
import struct
from collections.abc import Callable

from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from OpenSSL import SSL

ALERT, HANDSHAKE, DATA = 21, 22, 23


def _expand(secret: bytes, label: bytes, size: int) -> bytes:
    """HKDF-Expand-Label of RFC 8446, with SHA-256."""
    info = struct.pack(">HB", size, 6 + len(label)) + b"tls13 " + label + b"\0"
    return hmac.digest(secret, info + b"\1", "sha256")[:size]


class RecordWriter:
    """Completes a handshake, and then returns records to send.

    :param send: sends bytes to the server.
    :param receive: returns the next bytes from the server.
    :param old: whether to use TLS 1.2 instead of 1.3.
    """

    def __init__(
        self, send: Callable[[bytes], object], receive: Callable[[], bytes], *, old: bool = False
    ) -> None:
        self._old = old
        secrets: dict[bytes, bytes] = {}
        context = SSL.Context(SSL.TLS_CLIENT_METHOD)
        context.set_max_proto_version(SSL.TLS1_2_VERSION if old else SSL.TLS1_3_VERSION)
        context.set_cipher_list(b"ECDHE+AES128+AESGCM")
        context.set_tls13_ciphersuites(b"TLS_AES_128_GCM_SHA256")
        context.set_keylog_callback(lambda _, line: secrets.update([line.split()[::2]]))
        client = self.client = SSL.Connection(context)
        client.set_connect_state()
        self._hello = b""
        while True:
            try:
                client.do_handshake()
                break
            except SSL.WantReadError:
                flight = client.bio_read(1 << 16)
                self._hello = self._hello or flight[5:]
                send(flight)
                client.bio_write(receive())
        if old:
            self._use_master_key(client)
        else:
            send(client.bio_read(1 << 16))
            self._use_secret(bytes.fromhex(secrets[b"CLIENT_TRAFFIC_SECRET_0"].decode()))

    def _use_master_key(self, client: SSL.Connection) -> None:
        master = client.master_key()
        seed = chained = b"key expansion" + client.server_random() + client.client_random()
        block = b""
        for _ in range(2):
            chained = hmac.digest(master, chained, "sha256")
            block += hmac.digest(master, chained + seed, "sha256")
        self._cipher = AESGCM(block[:16])
        self._iv = block[32:36]
        self._number = 1

    def _use_secret(self, secret: bytes) -> None:
        self._secret = secret
        self._cipher = AESGCM(_expand(secret, b"key", 16))
        self._iv = _expand(secret, b"iv", 12)
        self._number = 0

    def record(self, data: bytes, kind: int = DATA) -> bytes:
        """Encrypt ``data`` as the next TLS record, and return the record."""
        number = self._number
        self._number += 1
        if self._old:
            explicit = number.to_bytes(8)
            head = explicit + struct.pack(">BHH", kind, 0x303, len(data))
            body = explicit + self._cipher.encrypt(self._iv + explicit, data, head)
            return struct.pack(">BHH", kind, 0x303, len(body)) + body
        head = struct.pack(">BHH", DATA, 0x303, len(data) + 17)
        nonce = (int.from_bytes(self._iv) ^ number).to_bytes(12)
        return head + self._cipher.encrypt(nonce, data + bytes([kind]), head)

    def key_update(self, *, wants_reply: bool = False) -> bytes:
        """Return a KeyUpdate of TLS 1.3; later records use the new key."""
        record = self.record(b"\x18\0\0\1" + bytes([wants_reply]), HANDSHAKE)
        self._use_secret(_expand(self._secret, b"traffic upd", 32))
        return record

    def renegotiation(self) -> bytes:
        """Return a ClientHello that asks for a new handshake of TLS 1.2."""
        return self.record(self._hello, HANDSHAKE)
