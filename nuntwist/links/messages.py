"""What two sites send each other. Both send the same kinds of frames, whichever has dialled.

A frame is a word, a space, and bytes in base64. The site that has dialled sends each as the JSON
method ``link``, and gets each as an ``event``.

=========== =======================================================================================
``hello``   a :class:`Hello`; the site that has dialled goes first
``start``   a :class:`Start`; the other site then begins its rounds
``begin``   the id of a :class:`Chunk` of several pieces; those that the receiver has are left out
``piece``   a part of a page or a start, because these may be longer than a message may be
``end``     the last part of a page
``ack``     a ``begin`` or a piece was taken; after an ``end``, its page is merged and in the log.
            It may carry the wall time of its sender: milliseconds since 1970, 8 bytes, big-endian
``refused`` why the sender ends the exchange, as text
=========== =======================================================================================

A receiver ignores fields that it does not know, so a release may append a field with a default. Any
other change needs a new :data:`VERSION`.
"""

from __future__ import annotations

import binascii
import re
from typing import Annotated, Final, TypeVar

from msgspec import Meta, MsgspecError, Struct, msgpack

from nuntwist.links.entries import Count, Entry, HexId, Kind, dots_of
from nuntwist.storage.backups.entries import WrongEntry, check, printable

VERSION: Final = 2
"""Of all messages. ``tests/unit/test_message_shapes.py`` pins their shapes."""
MOST_ROWS: Final = 1_000
"""Keys of a page."""
MOST_PASSES: Final = 4
"""Passes of a round."""
MOST_ENTRIES: Final = 100_000
"""Entries and origins of a page together."""
LONGEST_CHUNK: Final = 32 << 20
"""Bytes of a page. A page is short unless one key has many long values."""
_ID: Final = re.compile(r"[0-9a-f]{16}")
_WIRE_NAMES: Final = {"lineage_id": "family", "vector": "seen", "contexts": "notes"}
"""The fields whose encoded names differ from their names in the code."""
_Message = TypeVar("_Message")


class LinkEnded(Exception):
    """An exchange has ended; the text says why, for the operator.

    :ivar is_refusal: whether it will most likely end so again, until an admin changes something.
    """

    def __init__(self, reason: str, is_refusal: bool = False) -> None:
        super().__init__(reason)
        self.is_refusal = is_refusal


def malformed(why: object) -> LinkEnded:
    """Return the error for a message that breaks the protocol."""
    return LinkEnded(f"a message was malformed: {why!s:.200}", is_refusal=True)


def too_long(key: bytes) -> LinkEnded:
    """Return the error for a key whose values do not fit into a page."""
    why = f"the values of {printable(key).decode()} have over {LONGEST_CHUNK >> 20} MiB together"
    return LinkEnded(f"{why}; remove the key, or give it a shorter value", is_refusal=True)


class Hello(Struct, rename=_WIRE_NAMES):
    """Who a site is.

    :ivar is_open: whether it may give its family up.
    :ivar limit: bytes that a message to it may have.
    """

    site: HexId
    lineage_id: HexId
    is_open: bool
    limit: Count
    version: Count = VERSION


class _AnyHello(Struct):
    """What the hellos of all versions have in common. Release 1.0.0 names no version."""

    version: Count = 1


class Position(Struct, frozen=True, array_like=True):
    """A place in the log of a site: an index, and the random origin of its epoch as text."""

    epoch: Annotated[str, Meta(pattern=r"\A[0-9a-f]{0,16}\Z")] = ""
    index: Count = 0


class Cursor(Struct, frozen=True, array_like=True):
    """How far a pass of a round has come.

    :ivar until: the position up to which the pass sends changes.
    :ivar index: the log index up to which it has sent them; 0 if the pass lists all its keys.
    :ivar key: the next key, in the listing or in the block of the log that follows ``index``. It is
        ``END`` when the pass is complete.
    """

    until: Position
    index: Count = 0
    key: bytes = b""


class Bookmark(Struct, array_like=True):
    """Where an unfinished round goes on. The receiver only stores it, and returns it.

    :ivar passes: the digest of the passes, of which each has a cursor.
    :ivar vector: what the sender had seen when the round began.
    """

    passes: HexId
    vector: dict[HexId, Count]
    cursors: Annotated[list[Cursor], Meta(max_length=MOST_PASSES)]


class Start(Struct, rename=_WIRE_NAMES):
    """The family that the sender has agreed on, and what it has of the other site.

    :ivar position: up to which it has the log of the other site.
    :ivar bookmark: of the last page that it has merged, unless that page has ended a round.
    :ivar partial: the id of a page of which it has only the beginning, and the bytes that it has.
    """

    lineage_id: HexId
    position: Position
    vector: dict[HexId, Count] = {}
    bookmark: Bookmark | None = None
    partial: tuple[str, Count] = ("", 0)


class Row(Struct, array_like=True, gc=False):
    """The state of one key.

    :ivar context_number: the place of its note among those of the page, from 1; 0 for none.
    """

    key: bytes
    entries: list[Entry] = []
    context_number: Count = 0


class Finish(Struct, rename=_WIRE_NAMES):
    """The end of a round: where the log was when it began, and what the site had seen then."""

    position: Position
    vector: dict[HexId, Count]


class Chunk(Struct, omit_defaults=True, rename=_WIRE_NAMES):
    """Some keys of a site, as they were at one moment.

    :ivar vector: what the site had seen at that moment.
    :ivar listed: in a full round, the range in which the site holds no other keys. The first bound
        belongs to it, and the second does not.
    :ivar finish: is given in the last page of a round, and ``bookmark`` in all others.
    :ivar others: the keys of the listed range that the site holds too, and sends in another pass.
    """

    vector: dict[HexId, Count]
    rows: Annotated[list[Row], Meta(max_length=MOST_ROWS)] = []
    contexts: Annotated[list[dict[HexId, Count]], Meta(max_length=MOST_ROWS)] = []
    listed: tuple[bytes, bytes] | None = None
    finish: Finish | None = None
    bookmark: Bookmark | None = None
    others: Annotated[list[bytes], Meta(max_length=MOST_ROWS)] = []


def frame(word: str, payload: bytes = b"") -> str:
    """Make a frame."""
    return f"{word} {binascii.b2a_base64(payload, newline=False).decode()}"


def parse_frame(text: str) -> tuple[str, bytes]:
    """Return the word and the bytes of a frame.

    :raise LinkEnded: if it is none.
    """
    word, _, payload = text.partition(" ")
    try:
        return word, binascii.a2b_base64(payload, strict_mode=True)
    except ValueError as error:
        raise malformed(error) from None


def decode(payload: bytes | bytearray, kind: type[_Message]) -> _Message:
    """Decode a message, and check all that can be checked without the state of the database.

    :raise LinkEnded: if it is malformed, or the hello of another version.
    """
    try:
        if kind is Hello:
            _check_version(msgpack.decode(payload, type=_AnyHello).version)
        message = msgpack.decode(payload, type=kind)
        if isinstance(message, Chunk):
            _check_chunk(message)
        elif isinstance(message, Hello):
            _check_ids(message.site, message.lineage_id)
    except (MsgspecError, ValueError, RecursionError, WrongEntry) as error:
        raise malformed(error) from None
    return message


def _check_version(theirs: int) -> None:
    if theirs != VERSION:
        # Both sites log this text, so it must not say "here".
        older, newer = sorted((theirs, VERSION))
        why = f"the sites speak versions {older} and {newer} of the link protocol"
        raise LinkEnded(f"{why}; upgrade the site with the older nuntwist", is_refusal=True)


def _check_ids(*ids: str) -> None:
    if not all(map(_ID.fullmatch, ids)):
        raise ValueError("an id has 16 hexadecimal digits")


def _check_chunk(chunk: Chunk) -> None:
    vectors = [chunk.vector, *chunk.contexts, chunk.finish.vector if chunk.finish else {}]
    vectors += [chunk.bookmark.vector] if chunk.bookmark else []
    entries = [entry for row in chunk.rows for entry in row.entries]
    # The receiver joins each note with the seen of the page, so that counts once for each note.
    size = sum(map(len, vectors)) + len(chunk.contexts) * len(chunk.vector)
    if size + sum(1 + len(one.cuts) + len(one.renews or ()) for one in entries) > MOST_ENTRIES:
        raise ValueError(f"a page may have {MOST_ENTRIES} entries")
    _check_ids(*{replica_id for one in vectors for replica_id in one})
    if len({row.key for row in chunk.rows}) < len(chunk.rows):
        raise ValueError("a page has a key twice")
    for row in chunk.rows:
        if row.key[:1] == b"$" or row.context_number > len(chunk.contexts):
            raise ValueError("a key begins with $, or names no note")
        check(row.key, b"", 0)
        if len(row.entries) > 1 and len(dots_of(row.entries)) < len(row.entries):
            raise ValueError("a key has an entry twice")
        context = chunk.contexts[row.context_number - 1] if row.context_number else {}
        for entry in row.entries:
            highest = max(chunk.vector.get(entry.replica_id, 0), context.get(entry.replica_id, 0))
            if not 0 < entry.index <= highest:
                raise ValueError("a site holds an entry that it has not seen")
            if entry.value is not None:
                if entry.kind is not Kind.VALUE:
                    raise ValueError("a value belongs to no set")
                check(row.key, entry.value, 0)
