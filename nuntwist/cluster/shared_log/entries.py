"""The entries of a shared log, and the calls that read and append them.

Each entry names the primary that has written it and the position that the replica set's log has
reached. So the newest entry identifies the primary, and a binary search finds any position. A node
therefore stores nothing about the engine but the id of its replica set. An entry is encoded as a
CRC-32 followed by a MessagePack array.

The engine identifies its entries by consecutive *numbers*. A *log index* refers to the node's own
log, as in the rest of the package; one engine entry can carry many log indexes.
"""

from collections.abc import Callable
from typing import Final
from zlib import crc32

from msgspec import MsgspecError, Struct, msgpack
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.base.log_entry import Position
from nuntwist.errors import EngineRefuses, EngineUnavailable, NodeError
from nuntwist.interfaces import ISharedLog, LogPage

PIECE: Final = 512 << 10
"""The maximum bytes of data in one entry. NATS does not respond to a message above 1 MiB."""
CALL_SECONDS: Final = 2.0
"""How long a call to NATS or PostgreSQL may take, unless the server responds to probes."""
WRITE_SECONDS: Final = 10.0
"""How long a write waits for NATS or PostgreSQL. A failover of JetStream takes up to 7 seconds."""


class Contradiction(NodeError):
    """The log in NATS or PostgreSQL differs from what this node knows to be committed."""


class EngineLogTooShort(EngineUnavailable):
    """The log in NATS or PostgreSQL ends before an entry that this node knows to be committed."""


class Claimant(Struct, frozen=True, array_like=True):
    """A process that has claimed to be primary.

    :ivar process: the random id of the process, which is also its node id in handshakes.
    :ivar address: the address at which other nodes reach the process.
    """

    process: int
    address: str


class EngineEntry(Struct, frozen=True, array_like=True):
    """An entry in NATS or PostgreSQL: a piece of a batch of the primary's log records, or a
    *claim*, which makes a node primary. A claim is an empty batch whose epoch is its own number.

    :ivar set_id: the random 64-bit id that the first primary has chosen for the replica set.
    :ivar previous: the checksum of the entry before it; 0 for the first.
    :ivar total: the bytes of all entries before it, which decide when a checkpoint is due.
    :ivar piece: the number of this piece within its batch, from 0.
    :ivar is_last: whether it completes its batch.
    :ivar end: the last committed position of the replica set's log, including this entry. It
        advances only with the last piece of a batch.
    :ivar data: a piece of the batch. Concatenated, the pieces of a batch form records in the log
        file format.
    :ivar reach: how many other nodes the primary hears from
        (:mod:`nuntwist.cluster.shared_log.partitions`). Release 1.0.0 did not write this field.
    :ivar verifier: a hash of the primary's cluster secret
        (:mod:`nuntwist.cluster.shared_log.secret`).
    """

    set_id: int
    epoch: int
    claimant: Claimant
    previous: int
    total: int
    piece: int
    is_last: bool
    end: Position
    data: bytes
    reach: int = 0
    verifier: bytes = b""


def encode(entry: Struct) -> bytes:
    """Encode an entry of the main log or of the checkpoint log."""
    body = msgpack.encode(entry)
    return crc32(body).to_bytes(4) + body


def checksum_of(data: bytes) -> int:
    """Return the checksum that an encoded entry carries."""
    return int.from_bytes(data[:4])


def decode[Kind](data: bytes, kind: type[Kind]) -> Kind | None:
    """Decode an entry; None if it is damaged, or of another kind."""
    body = memoryview(data)[4:]
    try:
        return msgpack.decode(body, type=kind) if crc32(body) == checksum_of(data) else None
    except MsgspecError, UnicodeDecodeError:
        return None


class TimedLog:
    """A shared log whose calls fail with EngineUnavailable if they take too long.

    A cancelled commit continues in the server, so a retry would only queue behind it. A call
    therefore gets up to ``WRITE_SECONDS`` while the server responds to probes.

    :param silence: see ``Engine.silence``.
    """

    def __init__(self, log: ISharedLog, clock: IClock, silence: Callable[[], float]) -> None:
        self._log = log
        self._clock = clock
        self._silence = silence
        self._running: dict[object, float] = {}  # When each running call began, in that order.

    def waiting_since(self) -> float | None:
        """When the oldest running call began; None if there is none."""
        return next(iter(self._running.values()), None)

    def responded_after(self, time: float) -> bool:
        """Whether the server has responded to a probe after a time of the clock."""
        return bool(self._clock.seconds() - self._silence() > time)

    def _timed[Kind](self, call: Deferred[Kind]) -> Deferred[Kind]:
        def forget(outcome: Kind) -> Kind:
            del self._running[call]
            return outcome

        self._running[call] = self._clock.seconds()
        return timed(call, self._clock, self._silence).addBoth(forget)

    def read(self, after: int, limit: int) -> Deferred[LogPage]:
        """Read up to ``limit`` entries after number ``after``, with a timeout; see
        :meth:`ISharedLog.read`."""
        return self._timed(self._log.read(after, limit))

    def trim(self, before: int) -> Deferred[None]:
        """Remove the entries before number ``before``, with a timeout; see
        :meth:`ISharedLog.trim`."""
        # A large trim is slow on a healthy server too, so it does not count as a running call.
        return timed(self._log.trim(before), self._clock, self._silence)

    async def append(self, after: int, data: bytes) -> bool:
        """Append an entry after number ``after``; return False if a different entry is there.

        :raise EngineUnavailable: if the outcome is unknown. Retry with the same bytes, or read the
            log to find out.
        :raise EngineRefuses: if the engine refuses the entry, and has no other after ``after``.
        """
        failure = EngineUnavailable(f"it rejects entry {after + 1}, but has none with that number")
        try:
            if await self._timed(self._log.append(after, data)):
                return True
        except EngineRefuses as refusal:
            # NATS or PostgreSQL may check quotas before the append's condition, so a refusal can
            # hide that another node has become primary. The read below reveals that.
            failure = refusal
        # The append was rejected, so read the entry that has its number. That may be this very
        # entry, stored by an earlier attempt whose response was lost.
        result = await self.read(after, 1)
        if not result.entries:
            raise failure
        return result.entries[0] == (after + 1, data)

    async def last(self) -> tuple[int, bytes] | None:
        """Return the newest entry with its number; None if the log has never had one."""
        number = (await self.read(2**62, 1)).last
        if not number:
            return None
        result = await self.read(number - 1, 1)
        if not result.entries:
            raise EngineUnavailable(f"it does not return its entry {number}")
        return result.entries[0]


def timed[Kind](
    call: Deferred[Kind], clock: IClock, silence: Callable[[], float]
) -> Deferred[Kind]:
    """Make a call to the engine fail with EngineUnavailable if it takes too long."""
    deadline = clock.seconds() + WRITE_SECONDS
    exceeded = 0.0  # The timeout that the call has exceeded, in seconds.
    timer: IDelayedCall

    def check() -> None:
        nonlocal timer, exceeded
        until_silent = CALL_SECONDS - silence()
        until_deadline = deadline - clock.seconds()
        if min(until_silent, until_deadline) > 0.001:
            timer = clock.callLater(min(until_silent, until_deadline), check)
        else:
            exceeded = CALL_SECONDS if until_silent < until_deadline else WRITE_SECONDS
            call.cancel()

    def ended(outcome: Kind) -> Kind:
        cancel_timer(timer)
        if exceeded and isinstance(outcome, Failure) and outcome.check(CancelledError):
            raise EngineUnavailable(f"it has not responded within {exceeded:g} s")
        return outcome

    timer = clock.callLater(CALL_SECONDS, check)
    return call.addBoth(ended)
