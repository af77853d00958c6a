"""The messages between two sites. Both sites send the same frame types, whichever one dialled.

A frame is text: its type, a space, and its payload in base64. The dialling site sends frames with
the JSON-RPC method ``link``, and receives them as ``event`` notifications.

=========== =======================================================================================
``hello``   a :class:`SiteHello`; the dialling site sends it first
``start``   a :class:`Start`; its receiver then begins to send syncs
``begin``   the id of a :class:`Chunk` of several pieces; pieces already received are skipped
``piece``   a part of a chunk or of a start, which may exceed the size limit of a message
``end``     the last part of a chunk
``ack``     acknowledges a ``begin``, ``piece`` or ``end``, the last after the chunk was logged.
            It may carry the sender's wall time: milliseconds since 1970, 8 bytes, big-endian
``refused`` the reason why the sender ends the exchange, as text
=========== =======================================================================================

A receiver ignores fields that it does not know, so a release may append a field with a default. Any
other change needs a new :data:`VERSION`.
"""

import binascii
import re
from typing import Annotated, Final

from msgspec import Meta, MsgspecError, Struct, msgpack

from nuntwist.core.operations.writes.foreign_entries import WrongEntry, check, printable
from nuntwist.features.links.crdt import Count, CrdtEntry, CrdtKind, HexId, dots_of

VERSION: Final = 2
"""The version of the link protocol. ``tests/unit/test_message_shapes.py`` checks the schemas of the
messages against it."""
MAX_ROWS: Final = 1_000
"""The maximum number of keys in a received chunk."""
MAX_KEY_GROUPS: Final = 4
"""The maximum number of key groups in which changed keys are sent. Keys that access rules
depend on are sent in earlier groups than all others (:mod:`nuntwist.features.links.key_groups`)."""
MAX_ENTRIES: Final = 100_000
"""The maximum combined number of CRDT entries and version vector elements in one chunk."""
MAX_CHUNK: Final = 32 << 20
"""The maximum size of a chunk, in bytes. Only a key with many large conflicting values comes near
it."""
_ID: Final = re.compile(r"[0-9a-f]{16}")
_WIRE_NAMES: Final = {"lineage_id": "family", "vector": "seen", "contexts": "notes"}
"""The fields whose encoded names differ from their names in the code."""


class LinkEnded(Exception):
    """The connection of a link has ended. The message gives the reason, for the operator.

    :ivar is_refusal: whether a retry will probably fail too, until an admin changes something.
    """

    def __init__(self, reason: str, is_refusal: bool = False) -> None:
        super().__init__(reason)
        self.is_refusal = is_refusal


def malformed(why: object) -> LinkEnded:
    """Return the error for a message that breaks the protocol."""
    return LinkEnded(f"a message was malformed: {why!s:.200}", is_refusal=True)


def too_long(key: bytes) -> LinkEnded:
    """Return the error for a key whose values do not fit into a chunk."""
    reason = f"the values of {printable(key).decode()} have over {MAX_CHUNK >> 20} MiB together"
    return LinkEnded(f"{reason}; remove the key, or give it a shorter value", is_refusal=True)


class SiteHello(Struct, rename=_WIRE_NAMES):
    """The first message of the handshake, which identifies a site.

    :ivar is_open: whether the site's database is still empty, and so can adopt the other side's
        lineage id.
    :ivar limit: the maximum size of a message to the site, in bytes.
    """

    site: HexId
    lineage_id: HexId
    is_open: bool
    limit: Count
    version: Count = VERSION


class _AnyHello(Struct):
    """The part of ``SiteHello`` that all protocol versions share."""

    version: Count


class SitePosition(Struct, frozen=True, array_like=True):
    """A position in the log of a site: the random part of the epoch, in hex, and a log index."""

    epoch: Annotated[str, Meta(pattern=r"\A[0-9a-f]{0,16}\Z")] = ""
    index: Count = 0


class Cursor(Struct, frozen=True, array_like=True):
    """How far the sender has got in sending one key group.

    :ivar until: the position in the sender's log up to which changes are sent.
    :ivar index: the log index up to which changes were sent; 0 if all keys of the group are
        listed instead of being found in the log.
    :ivar key: the next key to send, from the listing or from the block of log entries after
        ``index``. It is ``END`` when the group is complete.
    """

    until: SitePosition
    index: Count = 0
    key: bytes = b""


class Bookmark(Struct, array_like=True):
    """The point at which an interrupted sync resumes. The receiver stores it without interpreting
    it, and returns it in the next handshake.

    :ivar passes: the digest of the key groups, each of which has a cursor. The name of this field
        is pinned with the format of the messages.
    :ivar vector: the sender's version vector at the start of the sync.
    """

    passes: HexId
    vector: dict[HexId, Count]
    cursors: Annotated[list[Cursor], Meta(max_length=MAX_KEY_GROUPS)]


class Start(Struct, rename=_WIRE_NAMES):
    """The second message of the handshake, which tells the other site where to start sending.

    :ivar position: the position in the other site's log up to which this site has merged.
    :ivar bookmark: where to resume an interrupted sync; None if the last sync was completed.
    :ivar partial: the id of a partly received chunk, and the number of bytes received.
    """

    lineage_id: HexId
    position: SitePosition
    vector: dict[HexId, Count] = {}
    bookmark: Bookmark | None = None
    partial: tuple[str, Count] = ("", 0)


class Row(Struct, array_like=True, gc=False):
    """The state of one key.

    :ivar context_number: the 1-based index of the key's own version vector in ``Chunk.contexts``; 0
        if it has none.
    """

    key: bytes
    entries: list[CrdtEntry] = []
    context_number: Count = 0


class Finish(Struct, rename=_WIRE_NAMES):
    """Marks the end of a sync. It holds the log position and the version vector that the sender had
    when the sync began."""

    position: SitePosition
    vector: dict[HexId, Count]


class Chunk(Struct, omit_defaults=True, rename=_WIRE_NAMES):
    """A batch of keys, all read from the sender's database at the same moment.

    :ivar vector: the sender's version vector at that moment.
    :ivar contexts: the per-key version vectors that the rows refer to.
    :ivar listed: in a full listing, the half-open key range that this chunk describes. The sender
        has no keys in it except those in ``rows`` and ``others``.
    :ivar finish: is set in the last chunk of a sync; all other chunks have a ``bookmark``.
    :ivar others: the sender's keys in the listed range that are sent with another key group.
    """

    vector: dict[HexId, Count]
    rows: Annotated[list[Row], Meta(max_length=MAX_ROWS)] = []
    contexts: Annotated[list[dict[HexId, Count]], Meta(max_length=MAX_ROWS)] = []
    listed: tuple[bytes, bytes] | None = None
    finish: Finish | None = None
    bookmark: Bookmark | None = None
    others: Annotated[list[bytes], Meta(max_length=MAX_ROWS)] = []


def frame(word: str, payload: bytes = b"") -> str:
    """Encode a frame of the type ``word``."""
    return f"{word} {binascii.b2a_base64(payload, newline=False).decode()}"


def parse_frame(text: str) -> tuple[str, bytes]:
    """Return the type and the payload of a frame.

    :raise LinkEnded: if the payload is not valid base64.
    """
    word, _, payload = text.partition(" ")
    try:
        return word, binascii.a2b_base64(payload, strict_mode=True)
    except ValueError as error:
        raise malformed(error) from None


def decode[Message](payload: bytes | bytearray, kind: type[Message]) -> Message:
    """Decode a message, and run all checks that do not need the state of the database.

    :raise LinkEnded: if it is malformed, or if it is a ``hello`` of another protocol version.
    """
    try:
        if kind is SiteHello:
            _check_version(msgpack.decode(payload, type=_AnyHello).version)
        message = msgpack.decode(payload, type=kind)
        if isinstance(message, Chunk):
            _check_chunk(message)
        elif isinstance(message, SiteHello):
            _check_ids(message.site, message.lineage_id)
    except (MsgspecError, ValueError, RecursionError, WrongEntry) as error:
        raise malformed(error) from None
    return message


def _check_version(theirs: int) -> None:
    if theirs != VERSION:
        # Both sites show this message to their operators, so it must be true from either side.
        older, newer = sorted((theirs, VERSION))
        reason = f"the sites speak versions {older} and {newer} of the link protocol"
        raise LinkEnded(f"{reason}; upgrade the site with the older nuntwist", is_refusal=True)


def _check_ids(*ids: str) -> None:
    if not all(map(_ID.fullmatch, ids)):
        raise ValueError("an id has 16 hexadecimal digits")


def _check_chunk(chunk: Chunk) -> None:
    vectors = [chunk.vector, *chunk.contexts, chunk.finish.vector if chunk.finish else {}]
    vectors += [chunk.bookmark.vector] if chunk.bookmark else []
    entries = [entry for row in chunk.rows for entry in row.entries]
    # The receiver merges every per-key version vector with the chunk's, so the size of the chunk's
    # vector is counted once for each of them.
    size = sum(map(len, vectors)) + len(chunk.contexts) * len(chunk.vector)
    if size + sum(1 + len(entry.cuts) + len(entry.renews or ()) for entry in entries) > MAX_ENTRIES:
        raise ValueError(f"a chunk may have at most {MAX_ENTRIES} entries")
    _check_ids(*{replica_id for vector in vectors for replica_id in vector})
    if len({row.key for row in chunk.rows}) < len(chunk.rows):
        raise ValueError("a chunk contains a key twice")
    for row in chunk.rows:
        if row.key[:1] == b"$" or row.context_number > len(chunk.contexts):
            raise ValueError("a key begins with $, or refers to a missing context")
        check(row.key, b"", 0)
        if len(row.entries) > 1 and len(dots_of(row.entries)) < len(row.entries):
            raise ValueError("a key has an entry twice")
        context = chunk.contexts[row.context_number - 1] if row.context_number else {}
        for entry in row.entries:
            highest = max(chunk.vector.get(entry.replica_id, 0), context.get(entry.replica_id, 0))
            if not 0 < entry.index <= highest:
                raise ValueError("the sender's version vector does not cover an entry")
            if entry.value is not None:
                if entry.kind is not CrdtKind.VALUE:
                    raise ValueError("a counter total or a tombstone has a value")
                check(row.key, entry.value, 0)
