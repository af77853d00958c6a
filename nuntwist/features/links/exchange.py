"""Replicates a linked database between two sites, in both directions, over one connection.

Each site runs two coroutines. One sends a *sync* (the keys changed since the last one, in batches
called *chunks*) whenever the database has changed, and the other merges incoming chunks. Both
handle one chunk per reactor iteration, so they barely delay clients. A chunk is split into *pieces*
that fit into a message. At most ``MAX_IN_FLIGHT`` pieces are unacknowledged, so a slow network or
disk does not increase memory use.

An exchange may be interrupted at any time. With the last chunk of a sync, the receiver stores how
far it has merged the sender's log, and its new version vector. With each earlier chunk it stores a
resume point (*bookmark*). The next exchange resumes from there.
"""

from collections import deque
from collections.abc import Callable, Collection, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from msgspec import msgpack, structs
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.operations.writes.foreign_entries import printable
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.watches.index_cache import IndexCache
from nuntwist.core.watches.resume import ChangeHistory
from nuntwist.errors import CommandError, StorageUnavailable
from nuntwist.features.links import sync
from nuntwist.features.links.counts import can_count
from nuntwist.features.links.interrupted_chunks import SentChunk
from nuntwist.features.links.messages import (
    MAX_CHUNK,
    Chunk,
    LinkEnded,
    Row,
    SiteHello,
    SitePosition,
    Start,
    decode,
    frame,
    malformed,
    parse_frame,
    too_long,
)
from nuntwist.features.links.site import Site
from nuntwist.features.links.site_registry import Sites
from nuntwist.features.links.status import TIME_BYTES, LinkStatus
from nuntwist.model.link_state import VersionVector
from nuntwist.model.ranges import NEXT

PIECE_BYTES: Final = 32 << 10
"""The maximum payload of one frame, in bytes; a larger batch of keys is split into pieces of this
size. Even at 16 kbit/s, a piece arrives within ``SILENCE_SECONDS``."""
MAX_IN_FLIGHT: Final = 16
"""The maximum number of data frames that may be sent but not yet acknowledged."""
PAUSE_SECONDS: Final = 0.005
"""The minimum pause, in seconds, between two rounds of sending changes, so that the writes of a
busy database are sent in batches."""
HEARTBEAT_SECONDS: Final = 10.0
"""If the database does not change for this many seconds, an empty batch of changes is sent as a
heartbeat."""
SILENCE_SECONDS: Final = 30.0
"""The exchange is closed if no frame arrives for this long."""
RETRY_SECONDS: Final = 0.1
"""The interval at which a merge is retried while the log refuses writes."""
STRIDE: Final = 1_000
"""After a sync that contained no keys, the receiver stores its position in the sender's log only if
that has advanced by this many log entries.

Storing the position is itself a write, so storing it every time would make two sites trigger each
other's syncs forever. Never storing it would let it fall so far behind that the sender's log no
longer reaches back to it.
"""
MAX_SITES: Final = 1_000
"""The maximum number of sites that one database may be linked with."""
UNRELATED: Final = (
    "the two databases hold unrelated data; to replace one of them, link an empty database"
)
SAME_SITE: Final = "the other site is this one, or runs on a copy of its data directory"
NO_LONGER_SERVED: Final = "the primary has changed, or the database is no longer linked"
_logger = Logger()


@dataclass(frozen=True, slots=True)
class LinkParts:
    """The components of the node that replication over a link needs.

    :ivar limit: the maximum size of a message to this node, in bytes.
    """

    sites: Sites
    journal: Journal
    node_state: NodeState
    history: ChangeHistory
    indexes: IndexCache
    scheduler: Scheduler
    limit: int


def agreed_lineage_id(mine: SiteHello, theirs: SiteHello) -> str:
    """Return the lineage id that two sites share from now on; it marks their databases as copies of
    the same data. Both sites compute the same result.

    :raise LinkEnded: if the sites have the same site id, or hold unrelated data.
    """
    if mine.site == theirs.site:
        raise LinkEnded(SAME_SITE, is_refusal=True)
    settled = {side.lineage_id for side in (mine, theirs) if not side.is_open}
    if len(settled) > 1:
        raise LinkEnded(UNRELATED, is_refusal=True)
    return min(settled or (mine.lineage_id, theirs.lineage_id))


def check_room(known: Collection[str], site: str) -> None:
    """Check that adding a site to the known ones does not exceed ``MAX_SITES``.

    :raise LinkEnded: if it does.
    """
    if site not in known and len(known) >= MAX_SITES:
        reason = f"a database may have {MAX_SITES} links; remove those that are not used"
        raise LinkEnded(reason, is_refusal=True)


@dataclass(eq=False, repr=False)
class Exchange:
    """Replicates one database with another site, in both directions, over one connection.

    :param send: sends a frame; it may raise LinkEnded.
    :param user: the user name with which the other site logged in; empty if this site dialled.
    :ivar ended: fires with a LinkEnded that gives the reason.
    """

    _parts: LinkParts
    site: Site
    status: LinkStatus
    _send: Callable[[str], None]
    _user: str

    def __post_init__(self) -> None:
        self.ended: Deferred[LinkEnded] = Deferred()
        self._journal = self._parts.journal
        self._node_state = self._parts.node_state
        self._call_later = self._parts.scheduler.call_later
        self._seconds = self._parts.scheduler.seconds
        self._inbox: deque[tuple[str, bytes]] = deque()
        self._heard_at = self._seconds()
        self._connected_at: float | None = None
        # One item for each unacknowledged frame: the id of the chunk that the frame completes, or
        # "".
        self._unacknowledged: deque[str] = deque()
        self._their_start: Start | None = None
        self._piece_bytes = PIECE_BYTES
        self._lineage_id = ""
        # The log index up to which the database was idle before the write that woke the sender. The
        # next sync can skip the log up to there.
        self._quiet_until = 0
        # The version vector of the other site, from its start message or its latest chunk.
        self._known: VersionVector = {}
        # The range (after, last] of log indexes that contains only changes merged from the other
        # site. These need not be sent back.
        self._copied = (0, 0)
        self._has_sent_sync = False
        self._has_merged_sync = False
        self._has_ended = False
        # The Deferreds that the two coroutines are awaiting, so that `end` can cancel them. `_wake`
        # fires those in `_sleepers`, which wait for a frame or a local change.
        self._waits: dict[Deferred[Any], None] = {}
        self._sleepers: list[Deferred[None]] = []

    @property
    def seconds_connected(self) -> float:
        """The seconds from the end of the handshake to the latest frame from the other site."""
        return 0.0 if self._connected_at is None else self._heard_at - self._connected_at

    def start(self) -> None:
        """Start the handshake by sending ``hello``."""
        self._run(self._receive_all())

    def received(self, text: str) -> None:
        """Handle a frame from the other site."""
        if self._has_ended:
            return
        self._heard_at = self._seconds()
        try:
            word, payload = parse_frame(text)
            if word == "refused":
                self.end(
                    LinkEnded(printable(payload, 300).decode(), is_refusal=True), notify_peer=False
                )
                return
            if word == "ack" and self._unacknowledged:
                self.status.interrupted.sent.pop(self._unacknowledged.popleft(), None)
            elif len(self._inbox) < MAX_IN_FLIGHT + 2 and len(payload) <= PIECE_BYTES:
                self._inbox.append((word, payload))
            else:
                raise malformed("too many pieces are in flight, or one is too long")
        except LinkEnded as error:
            self.end(error)
            return
        self.status.heard()
        if word == "ack" and len(payload) == TIME_BYTES:
            self.status.compare_clocks(payload)
        self._wake()

    def check(self) -> None:
        """End the replication if the other site has timed out, this node is no longer primary, or
        the database was unlinked. Call this about once a second."""
        if not self._parts.sites.is_current(self.site):
            self.end(LinkEnded(NO_LONGER_SERVED))
        elif self._seconds() > self._heard_at + SILENCE_SECONDS:
            self.end(LinkEnded(f"the other site was silent for {SILENCE_SECONDS:.0f} seconds"))

    def end(self, reason: LinkEnded, notify_peer: bool = True) -> None:
        """Stop replicating over this connection. Further calls do nothing.

        :param notify_peer: if the reason is a refusal, whether to send it to the other site.
        """
        if self._has_ended:
            return
        self._has_ended = True
        self._inbox.clear()
        self.site.on_change.pop(self._wake_soon, None)
        if notify_peer and reason.is_refusal:
            with suppress(LinkEnded):
                self._send(frame("refused", str(reason).encode()))
        for waiting in tuple(self._waits):
            waiting.cancel()
        self.ended.callback(reason)

    # -- waiting ---------------------------------------------------------------------------------

    def _run(self, flow: Coroutine[Any, Any, None]) -> None:
        Deferred.fromCoroutine(flow).addErrback(self._failed)

    def _failed(self, failure: Failure) -> None:
        if isinstance(failure.value, LinkEnded):
            self.end(failure.value)
        elif failure.check(CommandError, StorageUnavailable):
            self.end(LinkEnded(failure.getErrorMessage()))
        elif not failure.check(CancelledError):
            _logger.failure("unexpected error in a link", failure=failure)
            self.end(LinkEnded("internal error: see the server log", is_refusal=True))

    async def _wait(self, done: Deferred[Any]) -> None:
        """Await a Deferred, then raise LinkEnded if the link has become invalid meanwhile, as after
        a change of primary. The sending and receiving coroutines must wait only through this
        method, so that they can be cancelled."""
        self._waits[done] = None
        if self._has_ended:
            done.cancel()
        try:
            await done
        finally:
            del self._waits[done]
        if self._has_ended or not self._parts.sites.is_current(self.site):
            raise LinkEnded(NO_LONGER_SERVED)
        if self._lineage_id not in ("", self.site.links.lineage_id):
            raise LinkEnded("the database has adopted another lineage id")

    async def _sleep(self, seconds: float = 0.0) -> None:
        done: Deferred[None] = Deferred(lambda _: timer.cancel())
        timer = self._call_later(seconds, done.callback, None)
        await self._wait(done)

    async def _until(self, holds: Callable[[], object]) -> None:
        while not holds():
            self._sleepers.append(done := Deferred[None]())
            await self._wait(done)

    def _wake(self) -> None:
        sleepers, self._sleepers = self._sleepers, []
        for done in sleepers:
            if not done.called:
                done.callback(None)

    def _wake_soon(self) -> None:
        self._quiet_until = self._before_batch()
        # This is called in the middle of a write. Wake the sender in the next reactor iteration, so
        # that it never reads half of a transaction.
        self._call_later(0.0, self._wake)

    def _before_batch(self) -> int:
        return self._journal.index - len(self._journal.batch)

    async def _until_writable(self) -> None:
        while not self._node_state.accepts_writes or not can_count(self.site.database):
            await self._sleep(RETRY_SECONDS)
            await self._until_sorted()

    async def _until_sorted(self) -> None:
        while (unsorted := self._parts.indexes.when_sorted(self.site.database)) is not None:
            await self._wait(unsorted)

    # -- receiving -------------------------------------------------------------------------------

    async def _take(self, *expected: str) -> tuple[str, bytes]:
        await self._until(lambda: self._inbox)
        word, payload = self._inbox.popleft()
        if word not in expected:
            raise malformed(f"{word[:20]!r} came in place of {expected[0]!r}")
        return word, payload

    async def _take_message(self, last: str) -> bytearray:
        """Receive and join the pieces of a message, and acknowledge all but the last one.

        :param last: the frame type of the last piece.
        """
        data = bytearray()
        words = ("piece", last, *["begin"] * (last == "end"))
        while True:
            word, payload = await self._take(*words)
            if word == "begin":
                data = self.status.interrupted.receive(payload.decode("latin-1")[:16])
            elif len(data) + len(payload) > MAX_CHUNK:
                self.status.interrupted.receive("")
                raise malformed(f"a chunk may have at most {MAX_CHUNK} bytes")
            else:
                data += payload
            if word == last:
                return data
            self._send(frame("ack"))

    async def _greet(self) -> None:
        """Perform the handshake: agree on the lineage id, and tell each other which changes each
        side already has."""
        site = self.site
        links = self.site.links
        journal = self._journal

        def hello() -> SiteHello:
            return SiteHello(links.site, links.lineage_id, links.is_open, self._parts.limit)

        # Wait until the site id and the lineage id are committed, so that a failover cannot lose
        # them after the other site has received them.
        await self._wait(journal.when_committed(journal.index))
        self._send(frame("hello", msgpack.encode(hello())))
        theirs = decode((await self._take("hello"))[1], SiteHello)
        await self._until_writable()
        self._lineage_id = agreed_lineage_id(hello(), theirs)
        check_room(links.peers, theirs.site)
        self._piece_bytes = max(1, min(PIECE_BYTES, (theirs.limit - 100) * 3 // 4))
        site.set_lineage_id(self._lineage_id, links.is_open)
        peer = structs.replace(site.peer(theirs.site), user=self._user)
        site.set_peer(theirs.site, peer)
        self.status.site = theirs.site
        await self._wait(journal.when_committed(journal.index))
        partial = self.status.interrupted.incoming, len(self.status.interrupted.received)
        mine = Start(self._lineage_id, peer.position, site.vector(), peer.bookmark, partial)
        self._run(self._send_all(mine))
        start = decode(await self._take_message("start"), Start)
        if start.lineage_id != self._lineage_id:
            raise LinkEnded("the other site has adopted another lineage id meanwhile")
        self.status.connected()
        self._their_start = start
        self._known = start.vector
        self._connected_at = self._seconds()
        self._wake()

    async def _receive_all(self) -> None:
        await self._greet()
        while True:
            data = await self._take_message("end")
            self.status.interrupted.receive("")
            chunk = decode(data, Chunk)
            await self._merge(chunk)
            await self._wait(self._journal.when_visible(self._journal.index))
            if chunk.finish is not None:
                self._has_merged_sync = True
                self._report()
            self._send(frame("ack", self.status.time()))

    async def _merge(self, chunk: Chunk) -> None:
        site = self.site
        self._known = chunk.vector
        await self._sleep()
        # If the chunk lists all of the sender's keys in a range, a local key in that range that is
        # not listed may have been removed there. Skip this check if the sender's version vector is
        # empty, because then it has seen no writes and cannot have removed anything.
        if chunk.listed is not None and chunk.vector:
            await self._merge_unlisted(chunk, *chunk.listed)
        await self._until_writable()
        before = self._journal.index
        self._fix_lineage_id(chunk)
        unmerged = self._journal.index
        try:
            is_copy = site.merge(chunk, chunk.rows, chunk.finish)
            self._store_progress(chunk)
        except Exception as error:
            self._journal.interrupted(error, since=unmerged)
            raise
        if is_copy:
            after, last = self._copied
            self._copied = (after if last == before else before, self._journal.index)

    def _store_progress(self, chunk: Chunk) -> None:
        """Store how far the sender's log has been merged, or where its unfinished sync resumes.
        This is written atomically with the merged chunk."""
        name = self.status.site
        old = self.site.peer(name)
        if chunk.finish is not None:
            new = chunk.finish.position
            if (
                chunk.rows
                or chunk.listed
                or old.bookmark
                or new.index >= old.position.index + STRIDE
            ):
                self.site.set_peer(name, structs.replace(old, position=new, bookmark=None))
        elif chunk.bookmark is not None:
            self.site.set_peer(name, structs.replace(old, bookmark=chunk.bookmark))

    async def _merge_unlisted(self, chunk: Chunk, low: bytes, high: bytes) -> None:
        """Find the local keys in the chunk's key range that the sender did not list, and merge each
        as if the sender had reported it as missing. This removes the keys that the sender has
        removed."""
        listed = {*chunk.others, *(row.key for row in chunk.rows)}
        while True:
            await self._until_writable()
            await self._until_sorted()
            keys = self.site.keys_from(low, high, sync.CHUNK_ROWS)
            unmerged = self._journal.index
            try:
                self.site.merge(chunk, [Row(key) for key in keys if key not in listed])
            except Exception as error:
                self._journal.interrupted(error, since=unmerged)
                raise
            if len(keys) < sync.CHUNK_ROWS:
                return
            low = keys[-1] + NEXT
            await self._sleep()

    def _fix_lineage_id(self, chunk: Chunk) -> None:
        if self.site.links.is_open and (chunk.vector or chunk.contexts):
            self.site.set_lineage_id(self._lineage_id, is_open=False)

    def _report(self) -> None:
        if self._has_sent_sync and self._has_merged_sync:
            self.status.works()

    # -- sending ---------------------------------------------------------------------------------

    async def _send_all(self, mine: Start) -> None:
        site = self.site
        status = self.status
        await self._send_pieces(msgpack.encode(mine), "start")
        await self._until(lambda: self._their_start)
        assert self._their_start is not None
        position = await self._resume(self._their_start)
        if position.index >= status.sync_end and position == self._position(position.index):
            # The other site has merged all of the last sync that was sent over an earlier
            # connection, so update the reported lag. Without this the lag would grow forever on a
            # network where no connection lasts for a whole sync.
            await self._until(lambda: not self._unacknowledged)
            status.sync_confirmed()
        while True:
            # Start sending in a new reactor iteration, when the current batch of writes is
            # complete.
            await self._sleep()
            status.sync_began(self._journal.index)
            site.on_change[status.changed] = None
            position = await self._new_sync().send(position)
            await self._until(lambda: not self._unacknowledged)
            status.sync_confirmed()
            self._has_sent_sync = True
            self._report()
            await self._sleep(PAUSE_SECONDS)
            if not status.has_unsent:
                # Wait for the next change, and start the next sync just before it. This skips the
                # log entries that other databases write while this one is idle.
                position = self._position(await self._until_changed())

    async def _until_changed(self) -> int:
        """Wait until the database changes, or until the next heartbeat is due.

        :return: the log index up to which the database has not changed.
        """
        self.site.on_change[self._wake_soon] = None
        timer = self._call_later(HEARTBEAT_SECONDS, self._wake)
        try:
            await self._until(lambda: self.status.has_unsent or not timer.active())
        finally:
            if timer.active():
                timer.cancel()
        return self._quiet_until if self.status.has_unsent else self._before_batch()

    def _position(self, index: int) -> SitePosition:
        epoch = self._journal.oplog.epoch_at(index)
        return SitePosition() if epoch is None else SitePosition(f"{epoch.origin:x}", index)

    def _skip_copies(self, index: int) -> int:
        after, last = self._copied
        return last if after <= index < last else index

    def _new_sync(self) -> sync.Sync:
        callbacks = sync.SyncCallbacks(
            position=self._position,
            skip_copies=self._skip_copies,
            known=lambda: self._known,
            pause=self._sleep,
            until_visible=lambda index: self._wait(self._journal.when_visible(index)),
            until_sorted=self._until_sorted,
            send=self._send_chunk,
        )
        return sync.Sync(self.site, self._journal, self._parts.history, callbacks)

    async def _resume(self, theirs: Start) -> SitePosition:
        """Finish sending the chunk and the sync that the previous connection left incomplete.

        :return: the position in this node's log from which the next sync starts.
        """
        position = theirs.position
        bookmark = theirs.bookmark
        interrupted = self.status.interrupted
        chunk_id, received = theirs.partial
        chunk = interrupted.sent.get(chunk_id)
        interrupted.sent = {}
        if chunk is not None and received < len(chunk.data):
            await self._send_saved(chunk_id, chunk, received)
            position = chunk.finish.position if chunk.finish else position
            bookmark = chunk.bookmark
        if bookmark is None:
            return position
        await self._sleep()
        return await self._new_sync().resume(bookmark) or position

    async def _send_chunk(self, chunk: Chunk) -> None:
        data = msgpack.encode(chunk)
        if len(data) > MAX_CHUNK:
            raise too_long(chunk.rows[-1].key)
        self._fix_lineage_id(chunk)
        # Send only committed writes. A client retries a write that a failover has lost, so an
        # increment would be counted twice if the lost one came back from another site.
        journal = self._journal
        index = self._journal.index
        await self._wait(journal.when(lambda: index <= min(journal.visible, journal.committed)))
        if len(data) <= self._piece_bytes:
            await self._send_pieces(data, "end")
        else:
            saved = SentChunk(data, chunk.bookmark, chunk.finish)
            await self._send_saved(self._parts.sites.new_id(), saved, 0)
        if chunk.finish is None:
            await self._sleep()

    async def _send_saved(self, chunk_id: str, chunk: SentChunk, first: int) -> None:
        """Send a chunk from byte offset ``first``, and keep it in memory until it is
        acknowledged."""
        self.status.interrupted.sent[chunk_id] = chunk
        await self._send_piece("begin", chunk_id.encode())
        await self._send_pieces(chunk.data[first:], "end", chunk_id)

    async def _send_pieces(self, data: bytes, last: str, chunk_id: str = "") -> None:
        """Split a message into pieces and send them.

        :param last: the frame type of the last piece.
        """
        size = self._piece_bytes
        final = (len(data) - 1) // size * size
        for start in range(0, final, size):
            await self._send_piece("piece", data[start : start + size])
        if last == "start":
            self._send(frame(last, data[final:]))
        else:
            await self._send_piece(last, data[final:], chunk_id)

    async def _send_piece(self, word: str, payload: bytes, completed: str = "") -> None:
        await self._until(lambda: len(self._unacknowledged) < MAX_IN_FLIGHT)
        self._unacknowledged.append(completed)
        self._send(frame(word, payload))
