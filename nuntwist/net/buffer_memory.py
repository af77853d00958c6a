"""Counts the buffers of all connections: input that has not run, and output that was not read.

Downloads and large requests adapt to the room that is left (:mod:`nuntwist.net.http.downloads`,
:mod:`nuntwist.net.large_requests`). Only if the buffers exceed their limit anyway does
:mod:`nuntwist.core.sessions.eviction` select connections to close.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable
from functools import partial
from typing import ClassVar, Final, override

from nuntwist.base.addresses import peer_name
from nuntwist.base.client_memory import ClientMemory
from nuntwist.base.clock import IClock
from nuntwist.core.sessions.eviction import (
    VISITOR,
    MemoryOwner,
    ReadProgress,
    is_far_above_share,
    owner_of,
    victims,
)
from nuntwist.model.access.tokens.login_throttle import address_of
from nuntwist.net.interfaces import IConnection
from nuntwist.net.timeouts import unsent_bytes

COUNTED_BYTES: Final = 16 << 10
""":class:`BufferMemory` does not count buffers of up to this many bytes."""
SMALL_BYTES: Final = 128 << 10
"""The most that a connection holds for a small request, or for a large one before its admission."""


class BufferMemory:
    """Limits the total size of one kind of buffer across all connections.

    :param minimum: the bytes that are guaranteed for these buffers; ``pool`` may lend more.
    :param closed: called with a description of each connection that was closed.
    """

    is_output: ClassVar[bool] = False

    def __init__(
        self, minimum: int, closed: Callable[[str], object], pool: ClientMemory | None = None
    ) -> None:
        self.minimum = minimum
        self._closed = closed
        self._sizes: dict[IConnection, int] = {}
        self.total = 0
        self._pool = pool or ClientMemory()
        self._pool.add(self, is_output=self.is_output)

    @property
    def limit(self) -> int:
        """The bytes that these buffers may hold now."""
        return self._pool.limit_of(self)

    @property
    def room(self) -> int:
        """The bytes by which these buffers may grow now."""
        return self.limit - self.total

    def connections(self) -> list[IConnection]:
        """Return the connections whose buffers are counted."""
        return list(self._sizes)

    def size_of(self, connection: IConnection) -> int:
        """Return the bytes that are counted for a connection."""
        return self._sizes.get(connection, 0)

    def usage_by_address(self) -> Counter[str]:
        """Return the bytes that are counted for each client address."""
        usage = Counter[str]()
        for connection, size in self._sizes.items():
            usage[owner_of_connection(connection).address] += size
        return usage

    def set_size(self, connection: IConnection, size: int) -> None:
        """Record the buffer size of a connection; pass 0 when it has closed."""
        self.total -= self._sizes.pop(connection, 0)
        if size > COUNTED_BYTES:
            self._sizes[connection] = size
            self.total += size
            self.enforce_limit()

    def enforce_limit(self) -> None:
        """Close connections until the buffers are within their limit."""
        if self.room < 0:
            sizes = self._sizes.copy()
            for connection in victims(sizes, self.total, self.limit, owner_of_connection):
                self.close(connection)

    def close(self, connection: IConnection) -> None:
        """Close a connection to free its buffer, and report that."""
        self._closed(f"{peer_of(connection)}, which held {self.size_of(connection)} bytes")
        self.set_size(connection, 0)
        connection.abort("the buffers of all connections take too much memory")


class InputMemory(BufferMemory):
    """The input that has not run yet.

    Small requests never wait, so a flood of them would at once refill any room that was made for a
    large one. During congestion, the small buffers of visitors therefore keep only a quarter of the
    limit: large requests count the excess as room, and take it as their bytes arrive.

    :ivar is_congested: whether the queue of large requests has recently stood still.
    """

    def __init__(
        self, minimum: int, closed: Callable[[str], object], pool: ClientMemory | None = None
    ) -> None:
        super().__init__(minimum, closed, pool)
        self._large: set[IConnection] = set()
        self._small: dict[IConnection, int] = {}
        self._small_total = 0
        self.is_congested = False

    def set_congested(self, is_congested: bool) -> None:
        """Begin or end a time in which small buffers give way to large requests."""
        self.is_congested = is_congested

    @property
    def kept_by_small(self) -> int:
        """The bytes of small buffers that do not give way to large requests."""
        return min(self._small_total, self.limit // 4) if self.is_congested else self._small_total

    @property
    def room_for_large(self) -> int:
        """The bytes by which large requests may grow now."""
        return self.room + self._small_total - self.kept_by_small

    def begin_large(self, connection: IConnection) -> None:
        """Record that a connection's buffer, however small, is the start of a large request."""
        self._large.add(connection)
        self._small_total -= self._small.pop(connection, 0)

    def end_large(self, connection: IConnection) -> None:
        """Undo :meth:`begin_large`, from the next call of :meth:`set_size` on."""
        self._large.discard(connection)

    @override
    def set_size(self, connection: IConnection, size: int) -> None:
        self._small_total -= self._small.pop(connection, 0)
        is_small = COUNTED_BYTES < size <= SMALL_BYTES and connection not in self._large
        if is_small and owner_of_connection(connection).rank == VISITOR:
            self._small[connection] = size
            self._small_total += size
        super().set_size(connection, size)

    @override
    def enforce_limit(self) -> None:
        if self.room < 0 <= self.room_for_large:
            sizes = self._small.copy()
            for connection in victims(sizes, self.total, self.limit, owner_of_connection):
                self.close(connection)
        super().enforce_limit()


class OutputMemory(BufferMemory):
    """The full send buffers, and the *caches* of downloads: bytes that can be read again.

    To make room, caches are dropped first, and then stalled clients are closed.
    """

    is_output = True

    def __init__(
        self,
        minimum: int,
        closed: Callable[[str], object],
        pool: ClientMemory | None,
        clock: IClock,
    ) -> None:
        super().__init__(minimum, closed, pool)
        self._seconds = clock.seconds
        self._caches = OrderedDict[Callable[[], None], int]()
        self._progress: dict[IConnection, ReadProgress] = {}

    @override
    def set_size(self, connection: IConnection, size: int) -> None:
        if size > COUNTED_BYTES:
            unsent = partial(unsent_bytes, connection.transport)
            self._progress[connection] = ReadProgress(unsent, self._seconds())
        else:
            self._progress.pop(connection, None)
        super().set_size(connection, size)

    def add_cache(self, drop: Callable[[], None], size: int) -> None:
        """Count ``size`` bytes that a call of ``drop`` frees. That call may come at once."""
        self._caches[drop] = size
        self.total += size
        self._drop_caches(0)

    def remove_cache(self, drop: Callable[[], None]) -> None:
        """Stop counting a cache, unless it was dropped already."""
        self.total -= self._caches.pop(drop, 0)

    def admits(self, connection: IConnection, size: int) -> bool:
        """Whether a response of ``size`` bytes may be sent: it fits, or it would displace only an
        address that is far above its share."""
        self._make_room(size)
        if size <= self.room or not self._sizes:
            return True
        rank, address, _ = owner_of_connection(connection)
        usage = self.usage_by_address()
        return rank > VISITOR or is_far_above_share(max(usage.values()), usage[address] + size)

    @override
    def enforce_limit(self) -> None:
        self._make_room(0)
        super().enforce_limit()

    def _drop_caches(self, needed: int) -> None:
        # Caches never borrow from the pool, where they would displace output that is needed.
        while self._caches and self.total + needed > self.minimum:
            drop, size = self._caches.popitem(last=False)
            self.total -= size
            drop()

    def _make_room(self, needed: int) -> None:
        self._drop_caches(needed)
        if needed <= self.room:
            return
        now = self._seconds()
        for connection, progress in tuple(self._progress.items()):
            if progress.is_stalled(now) and needed > self.room:
                self.close(connection)


def peer_of(connection: IConnection) -> str:
    """Return the client's address. Prefer the session's, as the transport's may be a proxy's."""
    session = getattr(connection, "session", None)
    if session is not None:
        return str(session.identity.peer)
    return getattr(connection, "client_address", "") or peer_name(connection.transport)


def owner_of_connection(connection: IConnection) -> MemoryOwner:
    """Return the client to which a connection's buffers are attributed. A connection without a
    session, such as an incomplete HTTP request, counts as a visitor at its address."""
    session = getattr(connection, "session", None)
    return owner_of(session) if session else MemoryOwner(VISITOR, address_of(peer_of(connection)))
