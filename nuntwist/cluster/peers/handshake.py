"""Handshake between two nodes: each proves that it has the cluster secret.

The handshake uses lines of text, because peers connect to the same TCP port as clients::

    connecting                                accepting
    peer 5 NODE RUN NONCE        ──────────▶
                                 ◀──────────  peer 5 NODE RUN NONCE
    prove PROOF                  ──────────▶
                                 ◀──────────  proof PROOF ADDRESS
    welcome PROOF ADDRESS        ──────────▶

Either side may send ``refused REASON`` instead, which aborts the handshake. A proof is an
HMAC-SHA256 over the first word of its line, both ``peer`` lines as they were sent, and the rest of
its own line. The key is derived from the secret with scrypt. So:

- The secret is never sent. An eavesdropper, or a process that others connect to by mistake, gets a
  proof on which it can test guesses, each at the cost of scrypt. The salt is constant, so a weak
  secret remains weak. A process that only connects gets no proof, because the connecting side
  proves first.
- A recorded handshake cannot be replayed, because each side sends a new nonce.
- A proof cannot be reflected to its sender, because each line has a different first word.
- The address is sent only to a node that has proved the secret.

The messages that follow are not encrypted or authenticated: use TLS if the network is not trusted.
(A MAC per frame would prevent changes but not reading, and costs time for each frame; TLS prevents
both.)

NODE is the node id from the data directory. RUN is different for each process, so a node can detect
a copy of its data directory that runs elsewhere (:mod:`nuntwist.cluster.peers.table`).

The version comes first: a node of another version gets a clear refusal even if the rest of its line
has another format.
"""

import hashlib
import hmac
import random
import re
from dataclasses import dataclass
from enum import Enum
from typing import Final

VERSION: Final = 5
"""The version of the protocol between nodes. ``tests/unit/test_message_shapes.py`` checks the
schemas of the messages against it."""
LONGEST: Final = 400
"""The maximum length of a line in bytes, without the newline."""

_VERSION = re.compile(rb"peer ([0-9]{1,9})( .*)?")
_FIRST = re.compile(rb"peer [0-9]{1,9} ([0-9a-f]{16}) ([0-9a-f]{16}) [0-9a-f]{32}")
_PROOF = re.compile(rb"([a-z]+) ([0-9a-f]{64})( [!-~]{1,255})?")
_REFUSED = re.compile(rb"refused ([ -~]{1,200})")

ITSELF: Final = "that is the node itself"
NOT_THE_SAME_SECRET: Final = "the two nodes do not have the same secret"
SAME_SECRET: Final = (
    "give both the same NUN_CLUSTER_SECRET, or the same NUN_USER and NUN_PWD where that is not set;"
    " but if one is a copy of the other, remove the address from its NUN_REPLICATE_ADDR"
)
"""What an operator can do if the secrets differ."""
_NOT_UNDERSTOOD = "that is no line of the handshake"


def peer_key(secret: bytes) -> bytes:
    """Derive the key for proofs from the secret. This takes about 50 ms, so call it in a thread."""
    return hashlib.scrypt(secret, salt=b"nuntwist peer", n=1 << 14, r=8, p=1, dklen=32)


class HandshakeStage(Enum):
    """The state of a handshake."""

    BEGUN = "nothing has been received"
    GREETED = "the other node has announced its id"
    PROVED = "the other node has proved that it has the secret"
    WELCOME = "both nodes have proved that they have the secret"
    REFUSED = "the handshake has failed"


@dataclass(frozen=True, slots=True)
class Peer:
    """The identity that a node announces in the handshake.

    :ivar node: its id.
    :ivar address: where it can be reached, ``host:port``; ``-`` if that is not known.
    :ivar run: the id of its process. Of two processes with the same node id, the one with the lower
        ``run`` was started first.
    """

    node: int
    address: str
    run: int = 0


class _Refused(Exception):
    """Raised when this node refuses the other node's handshake. The exception's text is the
    reason."""


class Handshake:
    """One side of a handshake.

    :param me: the identity of this node.
    :param key: see :func:`peer_key`.
    :param rng: the source of the nonce; outside tests it must be the operating system's.
    :param connecting: whether this side has opened the connection.
    :ivar opening: the first line; the connecting side sends it at once.
    :ivar stage: the state of the handshake.
    :ivar peer: the other node, when the handshake has succeeded.
    :ivar refusal: why the handshake has failed; None if it has not.
    """

    def __init__(self, me: Peer, key: bytes, rng: random.Random, connecting: bool) -> None:
        self._me = me
        self._key = key
        nonce = rng.randbytes(16).hex().encode()
        self._mine = b"peer %d %016x %016x %b" % (VERSION, me.node, me.run, nonce)
        self._greetings = b""
        self.connecting = connecting
        self.stage = HandshakeStage.BEGUN
        self.peer: Peer | None = None
        self.refusal: str | None = None
        self.opening = self._mine + b"\n"
        self._node = 0  # The node id in the peer's greeting.
        self._run = 0  # The id of the peer's process, from the same greeting.

    def receive(self, line: bytes) -> bytes:
        """Handle a received line, given without its newline.

        :return: the reply with its newline; may be empty. If ``refusal`` is set afterwards, the
            caller must close the connection.
        """
        if self.stage in (HandshakeStage.WELCOME, HandshakeStage.REFUSED):
            raise ValueError("the handshake is over")
        if refused := _REFUSED.fullmatch(line):
            self.refusal = f"the other node says: {refused[1].decode()}"
            self.stage = HandshakeStage.REFUSED
            return b""
        try:
            return self._respond(line)
        except _Refused as why:
            self.refusal = str(why)
            self.stage = HandshakeStage.REFUSED
            return b"refused %b\n" % self.refusal.encode()

    def _respond(self, line: bytes) -> bytes:
        if len(line) > LONGEST:
            raise _Refused(_NOT_UNDERSTOOD)
        if self.stage is HandshakeStage.BEGUN:
            self._node, self._run = self._read_greeting(line)
            return self._prove(b"prove") if self.connecting else self.opening
        if self.stage is HandshakeStage.GREETED and not self.connecting:
            self._read_proof(b"prove", line)
            self.stage = HandshakeStage.PROVED
            return self._prove(b"proof", self._me.address)
        address = self._read_proof(b"proof" if self.connecting else b"welcome", line)
        self.peer = Peer(self._node, address, self._run)
        self.stage = HandshakeStage.WELCOME
        return self._prove(b"welcome", self._me.address) if self.connecting else b""

    def _read_greeting(self, line: bytes) -> tuple[int, int]:
        """Check the first line of the other side; return its node id and the id of its process."""
        version = _VERSION.fullmatch(line)
        match = _FIRST.fullmatch(line)
        if version is not None and int(version[1]) != VERSION:
            raise _Refused(f"version {VERSION} is spoken here, not {int(version[1])}")
        if match is None:
            raise _Refused(_NOT_UNDERSTOOD)
        other = int(match[1], 16), int(match[2], 16)
        if other == (self._me.node, self._me.run):
            raise _Refused(ITSELF)
        self._greetings = b"\n".join((self._mine, line) if self.connecting else (line, self._mine))
        self.stage = HandshakeStage.GREETED
        return other

    def _prove(self, word: bytes, address: str = "") -> bytes:
        signed = b"\n".join((word, self._greetings, address.encode()))
        proof = hmac.new(self._key, signed, hashlib.sha256).hexdigest()
        return b"%b %b\n" % (word, f"{proof} {address}".rstrip().encode())

    def _read_proof(self, word: bytes, line: bytes) -> str:
        """Check a line with a proof; return the address in it."""
        match = _PROOF.fullmatch(line)
        if match is None or match[1] != word or (match[3] is None) != (word == b"prove"):
            raise _Refused(_NOT_UNDERSTOOD)
        address = (match[3] or b"").decode().strip()
        if not hmac.compare_digest(line + b"\n", self._prove(word, address)):
            raise _Refused(NOT_THE_SAME_SECRET)
        return address
