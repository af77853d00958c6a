"""A file store in S3.

The whole state of an upload is in the bucket, so any node can take its next chunk, and no local
disk is used. The *parts* of a multipart upload must be larger than our chunks, so chunks are staged
as *blocks*, and joined when the last block of a part arrives::

    DATABASE/unfinished/ID-OFFSET  a block
    DATABASE/unfinished/ID-upload  the id of the multipart upload

Blocks begin at fixed offsets, so tiny chunks cannot multiply them. An object of one part needs no
multipart upload. Either way a conditional request creates the object, so it is never replaced.
"""

import builtins
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from io import BytesIO
from itertools import islice
from math import ceil
from typing import Any, Final

from nuntwist.errors import StorageUnavailable
from nuntwist.features.files.stores.base import (
    BLOCK_BYTES,
    OWNER_MARKER,
    UNFINISHED,
    MissingObject,
    UploadRestarted,
    folder_name,
    object_name,
    unfinished_name,
)
from nuntwist.model.file_records import FILE_ID
from nuntwist.storage.snapshots.stores.s3 import Prefix

MIN_PART_BLOCKS: Final = 5
MAX_PARTS: Final = 10_000
"""S3 sets this limit and the one above."""
_UPLOAD: Final = "-upload"


def part_bytes(size: int) -> int:
    """Return the size of all but the last part of an object of ``size`` bytes."""
    return BLOCK_BYTES * max(MIN_PART_BLOCKS, ceil(size / MAX_PARTS / BLOCK_BYTES))


class _Ignoring:
    """Leaves a block without an exception if S3 responds with one of these error codes."""

    def __init__(self, *codes: str) -> None:
        self._codes = codes

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        response = getattr(error, "response", None)
        return isinstance(response, dict) and response.get("Error", {}).get("Code") in self._codes


class S3Store(Prefix):
    """A :class:`~nuntwist.features.files.stores.base.FileStore` under a prefix of a bucket."""

    read_bytes = 1 << 20

    def __init__(self, client: Any, bucket: str, prefix: str, retries: int = 3) -> None:
        super().__init__(client, bucket, prefix, retries)
        self.location = self.uri()

    def size(self, database: bytes, file_id: str) -> int | None:
        name = object_name(database, file_id)
        with self._errors(name, "read"), _Ignoring("404", "NoSuchKey"):
            return int(self._client.head_object(**self._address(name))["ContentLength"])
        return None

    def read(self, database: bytes, file_id: str, offset: int, length: int) -> bytes:
        name = object_name(database, file_id)
        span = f"bytes={offset}-{offset + max(length, 1) - 1}"
        with self._errors(name, "read"), _Ignoring("InvalidRange"):
            with _Ignoring("404", "NoSuchKey"):
                response = self._client.get_object(**self._address(name), Range=span)
                return bytes(response["Body"].read()[:length])
            raise MissingObject(f"{self.uri(name)} is missing")
        return b""

    def append(self, database: bytes, file_id: str, offset: int, data: bytes, size: int) -> int:
        if self.size(database, file_id) is not None:
            return size
        name = object_name(database, file_id)
        staged = unfinished_name(database, file_id)
        try:
            with self._errors(name, "written"):
                return self._append(name, staged, offset, data, size)
        except StorageUnavailable:
            # Another request may have completed the object first.
            if self.size(database, file_id) is None:
                raise
            return size

    def _append(self, name: str, staged: str, offset: int, data: bytes, size: int) -> int:
        """Split a chunk into blocks, and store them. Return the next offset."""
        start = offset - offset % BLOCK_BYTES
        if 0 < start == size:
            start -= BLOCK_BYTES
        if start < offset:
            head = self._content(f"{staged}-{start}")[: offset - start]
            if start + len(head) < offset:
                return start + len(head)
            data = head + data
        while True:
            block = data[:BLOCK_BYTES]
            data = data[BLOCK_BYTES:]
            end = start + len(block)
            if end == size or (block and end % part_bytes(size) == 0):
                start = self._store_part(name, staged, start, block, size)
            else:
                self.put(f"{staged}-{start}", BytesIO(block))
                start = end
            if start != end or not data:
                return start

    def _store_part(self, name: str, staged: str, start: int, last_block: bytes, size: int) -> int:
        """Join the blocks of a part, whose last one begins at ``start``. Return the next offset."""
        index = start // part_bytes(size)
        offsets = range(index * part_bytes(size), start + 1, BLOCK_BYTES)
        end = start + len(last_block)
        # Closing the buffer frees it at once, even if a reference cycle in boto3 still holds it.
        with BytesIO() as part:
            for offset in offsets[:-1]:
                length = part.write(self._content(f"{staged}-{offset}"))
                if length < BLOCK_BYTES:
                    return offset + length
            part.write(last_block)
            part.seek(0)
            if size <= part_bytes(size):
                self.put(name, part, IfNoneMatch="*")
            else:
                with self._multipart(name, staged) as upload:
                    self._client.upload_part(**upload, PartNumber=index + 1, Body=part)
                    if end == size:
                        end = self._complete(upload, staged, size)
        self.remove([f"{staged}-{offset}" for offset in offsets])
        return end

    @contextmanager
    def _multipart(self, name: str, staged: str) -> Iterator[dict[str, str]]:
        """Begin or continue a multipart upload, and yield the parameters that identify it."""
        upload_id = self._content(staged + _UPLOAD).decode()
        if not upload_id:
            upload_id = self._client.create_multipart_upload(**self._address(name))["UploadId"]
            self.put(staged + _UPLOAD, BytesIO(upload_id.encode()), IfNoneMatch="*")
        with _Ignoring("NoSuchUpload"):
            yield {**self._address(name), "UploadId": upload_id}
            return
        self.remove([staged + _UPLOAD])
        raise UploadRestarted(f"the upload of {self.uri(name)} was aborted, and begins again")

    def _complete(self, upload: dict[str, str], staged: str, size: int) -> int:
        """Create the object and return its size, or return the offset of a missing part."""
        pages = self._client.get_paginator("list_parts").paginate(**upload)
        tags = {
            part["PartNumber"]: part["ETag"] for page in pages for part in page.get("Parts", ())
        }
        parts = []
        for number, offset in enumerate(range(0, size, part_bytes(size)), 1):
            if number not in tags:
                return offset
            parts.append({"PartNumber": number, "ETag": tags[number]})
        self._client.complete_multipart_upload(
            **upload, MultipartUpload={"Parts": parts}, IfNoneMatch="*"
        )
        self.remove([staged + _UPLOAD])
        return size

    def list(self, database: bytes, after: str = "", limit: int = 1000) -> builtins.list[str]:
        folder = folder_name(database) + "/"
        start = {"StartAfter": self._root + folder + after} if after else {}
        names = (name.removeprefix(folder) for name, _ in self._listing(folder, **start))
        return list(islice(filter(FILE_ID.fullmatch, names), limit))

    def delete(self, database: bytes, file_id: str) -> None:
        self._discard([name for name, _ in self._listing(unfinished_name(database, file_id))])
        self.remove([object_name(database, file_id)])

    def progress(self, database: bytes) -> dict[str, float]:
        latest: dict[str, float] = {}
        for name, modified in self._listing(f"{folder_name(database)}/{UNFINISHED}/"):
            if match := FILE_ID.match(name.rpartition("/")[2]):
                latest[match[0]] = max(modified, latest.get(match[0], 0.0))
        return latest

    def remove_unfinished(self, database: bytes, before_seconds: float) -> None:
        listing = self._listing(f"{folder_name(database)}/{UNFINISHED}/")
        self._discard([name for name, modified in listing if modified < before_seconds])

    def _discard(self, names: Sequence[str]) -> None:
        """Delete staged objects, after aborting the multipart uploads that they identify."""
        for name in names:
            if name.endswith(_UPLOAD) and (upload_id := self._content(name).decode()):
                target = name.removesuffix(_UPLOAD).replace(f"/{UNFINISHED}/", "/")
                with self._errors(target, "changed"), _Ignoring("NoSuchUpload"):
                    self._client.abort_multipart_upload(**self._address(target), UploadId=upload_id)
        self.remove(names)

    def read_marker(self) -> bytes | None:
        found = self.get(OWNER_MARKER)
        return None if found is None else found[0]

    def write_marker(self, data: bytes) -> None:
        self.put(OWNER_MARKER, BytesIO(data))

    def room(self) -> int | None:
        return None

    def check_room(self, size: int) -> None:
        """Accept any size, because a bucket does not share a disk with the log."""

    def _address(self, name: str) -> dict[str, str]:
        return {"Bucket": self._bucket, "Key": self._root + name}

    def _content(self, name: str) -> bytes:
        found = self.get(name)
        return b"" if found is None else found[0]

    def _listing(self, prefix: str, **options: str) -> Iterator[tuple[str, float]]:
        """Yield the name and the modification time of each object, except in deeper folders."""
        pages = self._client.get_paginator("list_objects_v2").paginate(
            Bucket=self._bucket, Prefix=self._root + prefix, Delimiter="/", **options
        )
        with self._errors(prefix, "read"):
            for page in pages:
                for item in page.get("Contents", ()):
                    yield item["Key"].removeprefix(self._root), item["LastModified"].timestamp()
