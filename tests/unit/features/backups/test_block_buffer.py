"""Which chunks of a restored file wait for the rest of their block."""

import pytest

from nuntwist.features.backups.block_buffer import BlockBuffer, FileChunk

DATA = b"0123456789"


@pytest.mark.parametrize(
    ("spans", "stored"),
    [
        ([(0, 2), (2, 4), (4, 5), (5, 8), (8, 9), (9, 10)], [(0, 4), (4, 8), (8, 10)]),
        ([(0, 3), (3, 6), (6, 7)], [(0, 6), (6, 7)]),
        ([(0, 2), (0, 2), (2, 4)], [(0, 4)]),
        ([(0, 2), (3, 4), (2, 3)], [(3, 4), (2, 3)]),
    ],
)
def test_only_consecutive_chunks_at_the_start_of_a_block_are_joined(
    spans: list[tuple[int, int]], stored: list[tuple[int, int]]
) -> None:
    def chunks(spans: list[tuple[int, int]]) -> list[FileChunk]:
        return [FileChunk(b"d", "id", len(DATA), start, DATA[start:end]) for start, end in spans]

    buffer = BlockBuffer()
    results = [buffer.add(chunk, block_bytes=4) for chunk in chunks(spans)]
    assert list(filter(None, results)) == chunks(stored)


@pytest.mark.parametrize("other", [(b"e", "id", 10), (b"d", "other", 10), (b"d", "id", 11)])
def test_the_chunks_of_different_files_are_not_joined(other: tuple[bytes, str, int]) -> None:
    buffer = BlockBuffer()
    assert buffer.add(FileChunk(b"d", "id", 10, 0, b"01"), block_bytes=4) is None
    chunk = FileChunk(*other, 2, b"23")
    assert buffer.add(chunk, block_bytes=4) == chunk
