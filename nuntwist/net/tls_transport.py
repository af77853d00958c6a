"""The server side of a TLS connection, whose CPU time is charged to the client.

A client can cause work that the protocol above TLS never sees: handshakes, key updates, refused
renegotiations, and empty or tiny records. So input is decrypted in pieces, and the time is charged
to an account of :mod:`nuntwist.core.scheduling.scheduler`. Input is decrypted at once unless that
account has used much CPU time and has to yield, or the read has already taken ``READ_SECONDS``. The
rest then waits as a task of the account, and the socket is not read meanwhile.
"""

from contextlib import suppress
from typing import Any, Final, override

from OpenSSL import SSL
from twisted.internet.protocol import connectionDone
from twisted.protocols.tls import TLSMemoryBIOProtocol
from twisted.python.failure import Failure

from nuntwist.base.addresses import peer_name
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.cpu_usage import HANDSHAKES, NOT_LOGGED_IN, CpuAccount
from nuntwist.model.access.tokens.login_throttle import address_of
from nuntwist.net.connection_limits import ConnectionPolicy
from nuntwist.net.connection_slots import SlotPriority, slot_of
from nuntwist.net.timeouts import unsent_bytes
from nuntwist.net.tls import HTTP_REQUESTS, TLS_NEEDED

PIECE: Final = 4096
"""The number of encrypted bytes passed to OpenSSL at a time. In the worst case they hold 150 TLS
key updates, which take about 2 ms to process."""
READ_SECONDS: Final = 0.001
"""How long a connection may decrypt before it yields. Ordinary input of 64 KiB takes less."""
MAX_RECORD: Final = 16 << 10
"""The maximum plaintext size of a TLS record, in bytes."""
MAX_UNREAD_REPLIES: Final = 16 << 10
"""How many bytes of TLS's own replies, such as alerts, may wait for a client that does not read."""
UNREAD_REPLIES: Final = "the client repeats handshake messages and does not read the replies"


class TlsTransport(TLSMemoryBIOProtocol):
    """A TLS transport that shares CPU time fairly, and leaves no reference cycles when it closes.

    The factory of the wrapped protocol must have the attributes ``pipeline`` and ``policy``.

    Twisted's default, ``BufferingTLSTransport``, encrypts and sends later, in a timer. The node
    measures how long each write takes in order to share CPU time, and would miss that cost. The
    buffering is not needed, because sessions already combine small writes.

    Twisted's class leaves two reference cycles, and each keeps the connection in memory: the
    closing error refers to the stack frame that caught it, and the producer refers to the protocol.

    :ivar queued_input: the encrypted input that waits for the scheduler.
    """

    transport: Any
    queued_input = b""
    _begun = False
    _has_delivered = False
    """Whether the wrapped protocol has received any input."""
    _is_paused = False
    """Whether the wrapped protocol has paused reading."""
    _has_task = False
    """Whether the scheduler has a task that decrypts ``queued_input``."""
    _protocol_seconds = 0.0
    """The time that the wrapped protocol spent on the current read. It is not charged to the client
    here, because that protocol charges it itself."""
    _unread_replies = 0
    _records: list[bytes] | None = None
    """The encrypted records of the current write; None outside a write."""

    @override
    def makeConnection(self, transport: Any) -> None:
        server: Any = self.factory.wrappedFactory
        self._scheduler: Scheduler = server.pipeline.scheduler
        self._policy: ConnectionPolicy = server.policy
        self._slot = slot_of(transport)
        self._address = address_of(peer_name(transport))
        self._is_proxy = self._policy.trusted.includes(getattr(transport.getPeer(), "host", None))
        super().makeConnection(transport)

    @property
    def is_handshaking(self) -> bool:
        """Whether the client has begun the TLS handshake, and has not finished it."""
        return self._begun and not self._handshakeDone

    @override
    def dataReceived(self, data: bytes) -> None:
        """Decrypt input now if the scheduler allows it; otherwise queue it."""
        is_first = not self._begun
        if is_first:
            self._begun = True
            self._respond_to_clear_text(data)
        if self.queued_input:
            self._hold(self.queued_input + data)
            return
        scheduler = self._scheduler
        account = self._account()
        if account is not None and scheduler.is_heavy(account):
            scheduler.open_turn()
            if account.tasks or scheduler.turn_is_over() or scheduler.pause_of(account):
                # If this is the start of the TLS handshake, keep reading while it is queued, so
                # that a client that disconnects is noticed before any time is spent on it.
                self._hold(data, keep_reading=is_first)
                self._submit()
                return
        self._decrypt(account, data)

    def _respond_to_clear_text(self, data: bytes) -> None:
        """Tell a client without TLS that this port needs it."""
        if data.startswith(HTTP_REQUESTS):
            self.transport.write(
                b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Type: text/plain\r\n"
                b"Content-Length: %d\r\n\r\n%b\n" % (len(TLS_NEEDED) + 1, TLS_NEEDED)
            )
        elif data[:1].isalpha():
            self.transport.write(b"error %b \n" % TLS_NEEDED)

    def _account(self) -> CpuAccount | None:
        """Return the scheduler account to which this connection's CPU time is charged. Return None
        for back ends, the admin, other nodes and proxies, which are not charged."""
        if self._slot is not None and self._slot.rank is SlotPriority.PROTECTED:
            return None
        session = getattr(self.wrappedProtocol, "session", None)
        if session is not None and not session.status.closed:
            account: CpuAccount | None = session.identity.account
            return account
        if self._is_proxy:
            return None
        # The first request may be a health check, which must not wait behind the requests of
        # visitors. So decrypting it counts as a part of the handshake.
        user = NOT_LOGGED_IN if self._has_delivered else HANDSHAKES
        return self._scheduler.accounts.of(self._address, user)

    def _hold(self, data: bytes, *, keep_reading: bool = False) -> None:
        self.queued_input = data
        if not keep_reading:
            self.transport.pauseProducing()
        self._policy.input_memory.set_size(self, len(data))

    def _release(self) -> bytes:
        data, self.queued_input = self.queued_input, b""
        self._policy.input_memory.set_size(self, 0)
        return data

    def _submit(self) -> None:
        if not self._has_task:
            self._has_task = True
            self._scheduler.submit(self._account(), self._decrypt_queued)

    def _decrypt_queued(self) -> None:
        self._has_task = False
        # Do not deliver input to a protocol that has paused reading. It does not expect input while
        # paused, and might then never resume.
        if self._is_paused or not self.queued_input:
            return
        try:
            self._decrypt(self._account(), self._release())
        except Exception:
            self.abort("internal error")
            raise
        if not self._is_paused:
            self.resumeProducing()

    def _decrypt(self, account: CpuAccount | None, data: bytes) -> None:
        """Process pieces of the input for ``READ_SECONDS``, and queue the rest."""
        scheduler = self._scheduler
        began = scheduler.seconds()
        spent = 0.0
        self._protocol_seconds = 0.0
        used = 0
        while used < len(data) and spent < READ_SECONDS:
            if self._aborted or self._lostTLSConnection:
                used = len(data)
                break
            super().dataReceived(data[used : used + PIECE])
            used += PIECE
            spent = scheduler.seconds() - began - self._protocol_seconds
        scheduler.charge(account, spent)
        if used < len(data):
            self._hold(data[used:])
            self._submit()

    @override
    def _flushReceiveBIO(self) -> None:
        """Pass all decrypted records to the wrapped protocol in one call, instead of Twisted's one
        call per record.

        The end of the stream, or an error, is handled after the records that came before it.
        """
        records = []
        is_closed = False
        failure = None
        try:
            while not self._lostTLSConnection:
                records.append(self._tlsConnection.recv(MAX_RECORD))
        except SSL.WantReadError:
            self._send_replies()
        except SSL.ZeroReturnError:
            is_closed = True
        except SSL.Error:
            failure = Failure()
        if records and not self._aborted:
            self._has_delivered = True
            began = self._scheduler.seconds()
            self.wrappedProtocol.dataReceived(b"".join(records))
            self._protocol_seconds += self._scheduler.seconds() - began
        if is_closed:
            self._shutdownTLS()
        if is_closed or failure is not None:
            self._tlsShutdownFinished(failure)

    @override
    def _write(self, data: bytes) -> None:
        """Pass all records to the transport in one call, instead of Twisted's one call per record.

        A full send buffer is counted towards the memory limit when it pauses its producer, and
        records that came after that moment would not count.
        """
        records: list[bytes] = []
        self._records = records
        try:
            super()._write(data)
        finally:
            self._records = None
        if records:
            self.transport.write(b"".join(records))

    @override
    def _flushSendBIO(self) -> None:
        if self._records is None:
            super()._flushSendBIO()
        else:
            with suppress(SSL.WantReadError):
                self._records.append(self._tlsConnection.bio_read(2 * MAX_RECORD))

    def _send_replies(self) -> None:
        """Send the output that the TLS layer generates itself, such as alerts. Abort the connection
        if too much of it is unread, because the wrapped protocol's output limits do not cover
        it."""
        try:
            replies = self._tlsConnection.bio_read(2 * MAX_RECORD)
        except SSL.WantReadError:
            return
        if not unsent_bytes(self.transport):
            self._unread_replies = 0
        self._unread_replies += len(replies)
        self.transport.write(replies)
        if self._unread_replies > MAX_UNREAD_REPLIES:
            self._policy.report("failed_handshakes", peer_name(self.transport), UNREAD_REPLIES)
            self.abort(UNREAD_REPLIES)

    def pauseProducing(self) -> None:
        """Pause reading for the wrapped protocol."""
        self._is_paused = True
        self.transport.pauseProducing()

    def resumeProducing(self) -> None:
        """Resume reading, as soon as no input waits for the scheduler."""
        self._is_paused = False
        if self.queued_input:
            self._submit()
        else:
            self.transport.resumeProducing()

    def abort(self, reason: str) -> None:
        """Close the connection at once, and drop its queued input."""
        self._release()
        self.abortConnection()

    @override
    def _tlsShutdownFinished(self, reason: Failure | None) -> None:
        if reason is not None:
            reason.cleanFailure()
        super()._tlsShutdownFinished(reason)

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._release()
        super().connectionLost(reason)
        self._producer = None
        self._appSendBuffer = []
