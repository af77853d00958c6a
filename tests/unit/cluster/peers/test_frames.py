"""The framing of messages between nodes: round trips, split input, and damaged frames."""

import struct
import tracemalloc
from enum import EnumType
from types import NoneType, UnionType
from typing import Any, TypeAliasType, Union, get_args, get_origin, get_type_hints
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nuntwist.base.log_entry import Epoch, Position
from nuntwist.cluster.bully.election.messages import Vote
from nuntwist.cluster.bully.replication.messages import Append
from nuntwist.cluster.peers import frames
from nuntwist.cluster.peers.frames import FrameError, FrameReader, PeerMessage, encode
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
    """Return a Hypothesis strategy for the values of a type annotation."""
    if isinstance(hint, TypeAliasType):
        return values_of(hint.__value__)
    if hint in PLAIN:
        return PLAIN[hint]
    if isinstance(hint, EnumType):
        return st.sampled_from(list(hint))
    parts = [values_of(part) for part in get_args(hint) if part is not Ellipsis]
    if get_origin(hint) in (Union, UnionType):
        return st.one_of(parts)
    if get_origin(hint) is dict:
        return st.dictionaries(*parts, max_size=3)
    if get_origin(hint) is frozenset:
        return st.frozensets(*parts, max_size=3)
    if get_origin(hint) is tuple:
        several = Ellipsis in get_args(hint)
        return st.lists(parts[0], max_size=5).map(tuple) if several else st.tuples(*parts)
    return st.builds(hint, **{name: values_of(its) for name, its in get_type_hints(hint).items()})


MESSAGES: st.SearchStrategy[PeerMessage] = st.one_of(*map(values_of, PeerMessage.__subclasses__()))
POSITION = Position(Epoch(1, 1), 1)


def fed(data: bytes, size: int, limit: int = frames.LARGEST) -> list[PeerMessage]:
    """Feed the data to a reader in chunks of ``size`` bytes, and return the decoded messages."""
    reader = FrameReader(limit)
    return [
        message for at in range(0, len(data), size) for message in reader.feed(data[at : at + size])
    ]


def framed(body: bytes) -> bytes:
    """Wrap arbitrary bytes in a frame with a valid checksum."""
    length = struct.pack("<I", len(body))
    return length + struct.pack("<I", crc32(length + body)) + body


@given(st.lists(MESSAGES, max_size=6), st.integers(1, 40))
def test_messages_survive_a_round_trip_however_the_bytes_are_split(
    messages: list[PeerMessage], size: int
) -> None:
    data = b"".join(map(encode, messages))
    assert fed(data, size) == messages
    assert fed(data, max(1, len(data))) == messages


@given(MESSAGES, st.data())
def test_a_damaged_frame_never_decodes_to_a_message(
    message: PeerMessage, data: st.DataObject
) -> None:
    frame = bytearray(encode(message))
    place = data.draw(st.integers(0, len(frame) - 1))
    frame[place] ^= data.draw(st.integers(1, 255))
    reader = FrameReader(limit=100_000)
    try:
        found = reader.feed(bytes(frame))
    except FrameError:
        return
    # The damage has increased the length field, so the reader waits for more data.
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
        # These frames announce an array of four billion items.
        (framed(b"\x93\xa8Arbiters\x01\xdd\xff\xff\xff\xff"), "truncated"),
        (framed(b"\xdd\xff\xff\xff\xff"), "truncated"),
        (framed(b"\x91" * 100_000), "Expected"),
        (framed(b"\x92\xa4Vote\x01")[:-1] + b"\2", "checksum"),
    ],
)
def test_an_invalid_frame_raises_a_frame_error(frame: bytes, why: str) -> None:
    with pytest.raises(FrameError, match=why):
        FrameReader().feed(encode(Vote(1)) + frame)


def test_a_frame_over_the_limit_is_refused_before_its_body_is_buffered() -> None:
    frame = encode(Append(1, POSITION, 0, b"x" * 60))
    assert FrameReader(len(frame) - 8).feed(frame) != []
    with pytest.raises(FrameError, match=r"a frame of \d+ bytes; the limit is "):
        FrameReader(len(frame) - 9).feed(frame[:8])


def test_a_large_frame_in_small_chunks_is_buffered_without_extra_copies() -> None:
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
