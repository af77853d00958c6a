"""Negotiation of compression, and the formats of compressed messages."""

import gzip
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nuntwist.core.protocol import compression
from nuntwist.core.protocol.compression import (
    MAX_COMPRESSED,
    MAX_PLAIN,
    accept_deflate,
    accepts_gzip,
    deflated_frame,
    gzipped,
    inflated,
    shared_frame,
)
from nuntwist.core.protocol.framing import frame
from tests.support.inputs.compression import deflate

PLAIN = "permessage-deflate; server_no_context_takeover; client_no_context_takeover"


@pytest.mark.parametrize(
    ("offer", "wanted"),
    [
        ("X", PLAIN),
        ("X; client_max_window_bits", PLAIN),
        (' X ;client_max_window_bits = "8" ; Server_No_Context_Takeover', PLAIN),
        ("X; client_no_context_takeover; server_max_window_bits=15", PLAIN + "; " + "S=15"),
        ("X; S=10", None),
        ("X; S=10, X", PLAIN),
        ("X; unknown\nx-webkit-deflate-frame\nX", PLAIN),
        ("X; S", None),
        ("X; S=15; S=15", None),
        ("X; client_max_window_bits=16", None),
        ("X; client_max_window_bits=08", None),
        ("X; client_no_context_takeover=1", None),
        ('other; a=",X,"', None),
        ("X;", None),
        ("Xs", None),
        ("", None),
        ("," * 2000 + "X", None),
    ],
)
def test_a_deflate_offer_is_accepted_only_with_supported_parameters(
    offer: str, wanted: str | None
) -> None:
    offer = offer.replace("X", "permessage-deflate").replace(" S=", " server_max_window_bits=")
    wanted = wanted and wanted.replace("S=", "server_max_window_bits=")
    assert accept_deflate(offer.encode().split(b"\n")) == wanted


@pytest.mark.parametrize(
    "header", [b"gzip", b"br, GZIP ; Q=0.001", b"*", b"x-gzip", b"identity;q=0.5, gzip;q=1.0"]
)
def test_gzip_is_used_if_accept_encoding_allows_it(header: bytes) -> None:
    assert accepts_gzip([b"br", header])


@pytest.mark.parametrize(
    "header",
    [b"", b"gzip;q=0", b"*, gzip;q=0.000", b"*;q=0", b"gzip;q=nan", b"gzip;q=0.5, identity"],
)
def test_gzip_is_not_used_if_accept_encoding_excludes_it_or_prefers_identity(header: bytes) -> None:
    assert not accepts_gzip([header])


@given(st.binary(), st.integers(1, 300))
def test_compressed_data_round_trips_within_the_size_limit(piece: bytes, times: int) -> None:
    data = piece * times
    assert gzip.decompress(gzipped(data)) == data
    assert inflated(deflate(data), len(data)) == data
    assert not data or inflated(deflate(data), len(data) - 1) is None


@pytest.mark.parametrize(
    "payload",
    ["f248cdc9c90700", "000500faff48656c6c6f00", "f348cdc9c9070000", "f24805000000ffffcac9c90700"],
)
def test_the_examples_of_rfc_7692_inflate_correctly(payload: str) -> None:
    assert inflated(bytes.fromhex(payload), 5) == b"Hello"


def test_a_message_that_is_short_or_does_not_shrink_is_sent_as_it_is() -> None:
    for message in (b"x" * MAX_PLAIN, random.Random(1).randbytes(5_000)):
        assert deflated_frame(message) == frame(message)
        assert shared_frame(b"head", message) == frame(b"head" + message)
    assert len(deflated_frame(b"x" * (MAX_PLAIN + 1))) < 50


@pytest.mark.parametrize("size", [5_000, MAX_COMPRESSED + 1])
def test_messages_with_one_body_share_its_compression(
    size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    body = b"y" * size
    shared_frame(b"first", body)
    monkeypatch.delattr(compression, "_deflate")
    sent = shared_frame(b"second", b"y" * size)
    assert inflated(sent[2 if sent[1] < 126 else 4 :], 2 * size) == b"second" + body


def test_only_the_start_of_a_very_long_message_is_compressed() -> None:
    message = b"x" * (3 * MAX_COMPRESSED)
    sent = deflated_frame(message)
    assert 2 * MAX_COMPRESSED < len(sent) < 2.1 * MAX_COMPRESSED
    assert inflated(sent[10:], len(message)) == message
    assert gzip.decompress(gzipped(message)) == message
