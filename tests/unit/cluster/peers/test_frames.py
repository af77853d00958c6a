"""Messages between nodes as bytes: there and back, in any pieces, and damage."""

from __future__ import annotations

import struct
import tracemalloc
from enum import EnumType
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin, get_type_hints
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nuntwist.base.log_entry import Epoch, Position
from nuntwist.cluster.bully.election.messages import Vote
from nuntwist.cluster.bully.replication.messages import Append
from nuntwist.cluster.peers import frames
from nuntwist.cluster.peers.frames import FrameError, FrameReader, Message, encode
from nuntwist.server import replicas

assert replicas, "it imports all that nodes send each other"

PLAIN: dict[Any, st.SearchStrategy[Any]] = {
    int: st.integers(0, 2**64 - 1),
    float: st.floats(allow_nan=False),
    bytes: st.binary(max_size=50),
    str: st.text(max_size=20),
    bool: st.booleans(),
    NoneType: st.none(),
}


def values_of(hint: Any) -> st.SearchStrategy[Any]:
    """Values of a field, by its type."""
    if hint in PLAIN:
        return PLAIN[hint]
    if isinstance(hint, EnumType):
        return st.sampled_from(list(hint))
    parts = [values_of(part) for part in get_args(hint) if part is not Ellipsis]
    if get_origin(hint) in (Union, UnionType):
        return st.one_of(parts)
    if get_origin(hint) is dict:
        return st.dictionaries(*parts, max_size=3)
    if get_origin(hint) is tuple:
        several = Ellipsis in get_args(hint)
        return st.lists(parts[0], max_size=5).map(tuple) if several else st.tuples(*parts)
    return st.builds(hint, **{name: values_of(its) for name, its in get_type_hints(hint).items()})


MESSAGES: st.SearchStrategy[Message] = st.one_of(map(values_of, Message.__subclasses__()))
POSITION = Position(Epoch(1, 1), 1)


def fed(data: bytes, size: int, limit: int = frames.LARGEST) -> list[Message]:
    """What comes out of pieces of a size."""
    reader = FrameReader(limit)
    return [
        message for at in range(0, len(data), size) for message in reader.feed(data[at : at + size])
    ]


def framed(body: bytes) -> bytes:
    """A frame with a right checksum around whatever there is."""
    length = struct.pack("<I", len(body))
    return length + struct.pack("<I", crc32(length + body)) + body


@given(st.lists(MESSAGES, max_size=6), st.integers(1, 40))
def test_there_and_back_in_any_pieces(messages: list[Message], size: int) -> None:
    data = b"".join(map(encode, messages))
    assert fed(data, size) == messages
    assert fed(data, max(1, len(data))) == messages


@given(MESSAGES, st.data())
def test_damage_is_never_another_message(message: Message, data: st.DataObject) -> None:
    frame = bytearray(encode(message))
    place = data.draw(st.integers(0, len(frame) - 1))
    frame[place] ^= data.draw(st.integers(1, 255))
    reader = FrameReader(limit=100_000)
    try:
        found = reader.feed(bytes(frame))
    except FrameError:
        return
    # Its length says now that there is more to come.
    assert found == []
    assert place < 4


@pytest.mark.parametrize(
    ("frame", "why"),
    [
        (framed(b""), "truncated"),
        (framed(b"\x92\xa4Dice\x01"), "Dice"),
        (framed(b"\x91\xa4Vote"), "array"),
        (framed(b"\x92\xa4Vote\xa11"), "Expected `int`"),
        (framed(b"\x92\xa4Vote\x01\x01"), "trailing"),
        # It says that it has gigabytes.
        (framed(b"\x93\xa8Arbiters\x01\xdd\xff\xff\xff\xff"), "truncated"),
        (framed(b"\xdd\xff\xff\xff\xff"), "truncated"),
        (framed(b"\x91" * 100_000), "Expected"),
        (framed(b"\x92\xa4Vote\x01")[:-1] + b"\2", "checksum"),
    ],
)
def test_what_is_no_message_ends_it(frame: bytes, why: str) -> None:
    with pytest.raises(FrameError, match=why):
        FrameReader().feed(encode(Vote(1)) + frame)


def test_a_frame_over_the_limit_is_refused_before_it_is_kept() -> None:
    frame = encode(Append(1, POSITION, 0, b"x" * 60))
    assert FrameReader(len(frame) - 8).feed(frame) != []
    with pytest.raises(FrameError, match=r"a frame of \d+ bytes; the limit is "):
        FrameReader(len(frame) - 9).feed(frame[:8])


def test_a_large_frame_in_small_pieces_is_put_together_once() -> None:
    frame = encode(Append(1, POSITION, 0, b"x" * 4_000_000))
    reader = FrameReader()
    tracemalloc.start()
    try:
        for at in range(0, len(frame) - 1_000, 1_000):
            assert reader.feed(frame[at : at + 1_000]) == []
        _, highest = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert highest < 1.2 * len(frame)
    (message,) = reader.feed(frame[at + 1_000 :])
    assert isinstance(message, Append)
    assert len(message.data) == 4_000_000
