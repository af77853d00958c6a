"""A file store for in-memory nodes."""

import builtins

from nuntwist.features.files.stores.base import MissingObject


class MemoryStore:
    """A :class:`~nuntwist.features.files.stores.base.FileStore` for one thread.

    :ivar objects: the complete objects, by database and id.
    :ivar unfinished: the same for unfinished uploads.
    """

    location = "memory"
    read_bytes = 256 << 10

    def __init__(self) -> None:
        self.objects: dict[tuple[bytes, str], bytes] = {}
        self.unfinished: dict[tuple[bytes, str], bytearray] = {}
        self._marker: bytes | None = None

    def size(self, database: bytes, file_id: str) -> int | None:
        content = self.objects.get((database, file_id))
        return None if content is None else len(content)

    def read(self, database: bytes, file_id: str, offset: int, length: int) -> bytes:
        if (database, file_id) not in self.objects:
            raise MissingObject(f"the object {file_id} is missing")
        return self.objects[database, file_id][offset : offset + length]

    def append(self, database: bytes, file_id: str, offset: int, data: bytes, size: int) -> int:
        name = database, file_id
        if name in self.objects:
            return size
        content = self.unfinished.setdefault(name, bytearray())
        if offset > len(content):
            return len(content)
        end = offset + len(data)
        content[offset:end] = data
        if end == size:
            self.objects[name] = bytes(self.unfinished.pop(name))
        return end

    def list(self, database: bytes, after: str = "", limit: int = 1000) -> builtins.list[str]:
        ids = (file_id for name, file_id in self.objects if name == database and file_id > after)
        return sorted(ids)[:limit]

    def delete(self, database: bytes, file_id: str) -> None:
        self.objects.pop((database, file_id), None)
        self.unfinished.pop((database, file_id), None)

    def progress(self, database: bytes) -> dict[str, float]:
        uploads = self.unfinished.items()
        return {file_id: len(data) for (name, file_id), data in uploads if name == database}

    def remove_unfinished(self, database: bytes, before_seconds: float) -> None:
        """Remove nothing, because this store has no clock."""

    def read_marker(self) -> bytes | None:
        return self._marker

    def write_marker(self, data: bytes) -> None:
        self._marker = data

    def room(self) -> int | None:
        return None

    def check_room(self, size: int) -> None:
        """Accept any size."""

    def close(self) -> None:
        """Keep the objects, so that a restarted node finds them."""
