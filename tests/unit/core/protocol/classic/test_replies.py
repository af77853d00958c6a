"""The bytes of replies and events on each transport."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.protocol.calls.results import ConflictOpened
from nuntwist.core.protocol.classic.encoding import (
    FRAMES,
    LINES,
    MARKED,
    ClassicEncoding,
    ResponseBody,
)
from nuntwist.core.protocol.framing import frame, frame_head
from nuntwist.errors import DENIED, NO_DATABASE, NOT_ADMIN, SECURE_KEY, Error, ErrorKind

PLAIN = Call("ping")
SHOWN = Call("get", encode=lambda messages: messages)
"""A call whose result is sent unchanged as the messages of its reply."""


def test_tcp_responses_and_events_are_encoded_as_lines() -> None:
    assert LINES.response(PLAIN, None) == LINES.ok == b"ok \n"
    assert LINES.response(SHOWN, [b"value v\n"]) == b"value v\nok \n"
    assert LINES.response(PLAIN, NOT_ADMIN) == b"error Not auth \n"
    assert LINES.response(PLAIN, NO_DATABASE) == (
        b"error no-db-selected\nerror error no-db-selected\n \n"
    )
    secure = b"error To read security keys you must auth as an admin! \n"
    assert LINES.response(SHOWN, SECURE_KEY) == secure
    assert LINES.response(PLAIN, DENIED) == b"permission denied\nerror permission denied\n \n"
    assert LINES.changed(b"k", b"v", 7) == b"changed k v\nchanged-version k 7 v\n"
    assert LINES.removed(b"k") == b"removed k\n"
    assert LINES.message_head(10) == b""


def test_websocket_responses_and_events_are_encoded_as_frames() -> None:
    assert FRAMES.response(PLAIN, None) == FRAMES.ok == b"\x81\x04ok \n"
    assert FRAMES.response(SHOWN, [b"value v\n"]) == b"\x81\x08value v\n\x81\x04ok \n"
    assert FRAMES.response(PLAIN, NOT_ADMIN) == b"\x81\x10error Not auth \n"
    assert FRAMES.response(PLAIN, NO_DATABASE) == (
        b"\x81\x15error no-db-selected\n\x81\x1derror error no-db-selected\n \n"
    )
    assert FRAMES.changed(b"k", b"v", 7) == (
        b"\x81\x0cchanged k v\n\x81\x16changed-version k 7 v\n"
    )
    assert FRAMES.removed(b"k") == b"\x81\x0aremoved k\n"
    assert FRAMES.message_head(8) == b"\x81\x08"


@pytest.mark.parametrize(
    ("length", "head"),
    [
        (0, b"\x81\x00"),
        (125, b"\x81\x7d"),
        (126, b"\x81\x7e\x00\x7e"),
        (65535, b"\x81\x7e\xff\xff"),
        (65536, b"\x81\x7f\x00\x00\x00\x00\x00\x01\x00\x00"),
    ],
)
def test_a_frame_header_uses_the_shortest_length_encoding(length: int, head: bytes) -> None:
    assert frame_head(length) == FRAMES.message_head(length) == head
    assert frame(b"x" * length) == head + b"x" * length


@given(st.sampled_from([LINES, FRAMES, MARKED]), st.binary(max_size=300))
def test_head_plus_message_plus_ok_equals_the_whole_response(
    encoding: ClassicEncoding, message: bytes
) -> None:
    whole = encoding.response(SHOWN, [message])
    assert encoding.message_head(len(message)) + message + encoding.ok == whole


TEXTS = st.text(min_size=1).map(str.encode)
ERRORS = TEXTS.map(lambda text: Error(ErrorKind.INVALID, text)) | st.just(DENIED)


def first_messages(output: bytes, commands: list[bytes], piece: int = 1) -> bytes:
    """Build a response from output that arrives in pieces of ``piece`` bytes."""
    body = ResponseBody()
    body.commands.extend(commands)
    for at in range(0, len(output), piece):
        body.add_output(output[at : at + piece])
    while body.has_work:
        body.build_slice()
    return body.text()


@given(st.lists(st.lists(TEXTS, max_size=3) | ERRORS, max_size=8), st.integers(1, 200))
def test_http_shows_the_first_message_of_each_command(
    results: list[list[bytes] | Error], piece: int
) -> None:
    expected = []
    for result in results:
        if isinstance(result, Error):
            expected.append(b"permission denied\n" if result is DENIED else result.message)
        else:
            expected.append(result[0] if result else b"empty")
    written = b"".join(MARKED.response(SHOWN, result) for result in results)
    assert first_messages(written, [b"get k"] * len(results), piece) == b";".join(expected)


def test_http_shows_the_first_event_of_a_command_that_watches_itself() -> None:
    events = MARKED.changed(b"k", b"v", 1) + MARKED.removed(b"k")
    assert first_messages(events + MARKED.ok, [b"set k v"]) == b"changed k v\n"
    assert first_messages(MARKED.removed(b"k") + MARKED.ok, [b"remove k"]) == b"removed k\n"


def test_http_shows_no_event_in_place_of_a_response() -> None:
    events = MARKED.changed(b"k", b"v", 1) + MARKED.notice(ConflictOpened(b"resolve 1 d 0 k a b"))
    assert first_messages(events + MARKED.ok, [b"set other v"]) == b"empty"
    assert first_messages(events + MARKED.ok, [b"use-db"]) == b"empty"
    failed = MARKED.response(PLAIN, Error(ErrorKind.INVALID, b"no"))
    assert first_messages(events + failed, [b"set k v"]) == b"no"
    found = MARKED.response(SHOWN, [b"value v\n"])
    assert first_messages(events + found, [b"get k"]) == b"value v\n"
