"""What every file store must do. A subclass provides the fixture ``store``."""

import random
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from nuntwist.errors import StorageUnavailable
from nuntwist.features.files.stores import FileStore, MissingObject

MIB = 1 << 20
ID = "a" * 32
DATA = random.Random(1).randbytes(6 * MIB + 7)


def fill(store: FileStore, data: bytes, offset: int = 0, step: int = MIB) -> None:
    """Send chunks as a client does, until the object is complete."""
    for _ in range(50):
        offset = store.append(b"d", ID, offset, data[offset : offset + step], len(data))
        if offset == len(data):
            return
        assert store.size(b"d", ID) is None
    raise AssertionError("the upload does not end")


class FileStoreTests:
    """The tests of the interface ``FileStore``."""

    @pytest.mark.parametrize(
        ("size", "step"), [(0, 1), (3, 1), (5 * MIB, MIB), (len(DATA), 700_001), (6 * MIB, 4 * MIB)]
    )
    def test_an_object_is_equal_and_immutable(self, store: FileStore, size: int, step: int) -> None:
        fill(store, DATA[:size], step=step)
        assert store.append(b"d", ID, 0, bytes(size), size) == store.size(b"d", ID) == size
        assert store.read(b"d", ID, 0, size + 1) == DATA[:size]
        assert store.read(b"d", ID, 1, 2) == DATA[:size][1:3]
        assert store.read(b"d", ID, size, 1) == store.read(b"d", ID, 0, 0) == b""

    @pytest.mark.parametrize("offset", [5, 2 * MIB, 5 * MIB, 6 * MIB])
    def test_skipped_bytes_are_asked_for(self, store: FileStore, offset: int) -> None:
        fill(store, DATA[: 6 * MIB], offset)
        assert store.read(b"d", ID, 0, len(DATA)) == DATA[: 6 * MIB]

    @pytest.mark.parametrize("start", [0, 5 * MIB])
    def test_of_concurrent_last_chunks_one_wins(self, store: FileStore, start: int) -> None:
        size = start + 1000
        store.append(b"d", ID, 0, DATA[:start], size)

        def finish(number: int) -> bytes | None:
            try:
                offset = store.append(b"d", ID, start, bytes([number]) * 1000, size)
            except StorageUnavailable:
                return None
            return store.read(b"d", ID, start, 1000) if offset == size else None

        with ThreadPoolExecutor(6) as threads:
            seen = set(threads.map(finish, range(6)))
        assert seen - {None} == {finish(7)}

    def test_databases_are_separate(self, store: FileStore) -> None:
        names = [b"d", b"D", b"..", b"d/unfinished", b"x" * 300]
        for name in names:
            store.append(name, ID, 0, name, len(name))
        assert [store.read(name, ID, 0, 300) for name in names] == names
        with pytest.raises(ValueError, match="not the id"):
            store.size(b"d", "../" + ID)

    def test_listing_and_deletion(self, store: FileStore) -> None:
        assert store.list(b"d") == []
        ids = [digit * 32 for digit in "123"]
        for file_id in ids:
            store.append(b"d", file_id, 0, b"a", 1)
        store.append(b"d", ID, 0, b"a", 2)
        assert store.list(b"d", after=ids[0], limit=1) == [ids[1]]
        for file_id in (ids[0], ids[0], ID):
            store.delete(b"d", file_id)
        assert store.list(b"d") == ids[1:]
        assert store.append(b"d", ID, 1, b"b", 2) == 0
        with pytest.raises(MissingObject):
            store.read(b"d", ids[0], 0, 1)

    @pytest.mark.parametrize(("age", "expected"), [(600, len(DATA)), (-600, 0)])
    def test_only_old_uploads_are_removed(self, store: FileStore, age: int, expected: int) -> None:
        offset = store.append(b"d", ID, 0, DATA[: 5 * MIB], len(DATA))
        store.remove_unfinished(b"d", time.time() - age)
        assert store.append(b"d", ID, offset, DATA[offset:], len(DATA)) == expected

    def test_only_incomplete_objects_have_progress(self, store: FileStore) -> None:
        assert store.progress(b"d") == {}
        offset = store.append(b"d", ID, 0, DATA[:MIB], len(DATA))
        assert store.progress(b"d")[ID] > 0
        fill(store, DATA, offset)
        assert store.progress(b"d") == {}

    def test_markers(self, store: FileStore) -> None:
        assert store.read_marker() is None
        for content in (b"a", b"b"):
            store.write_marker(content)
            assert store.read_marker() == content
