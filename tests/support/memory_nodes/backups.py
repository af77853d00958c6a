"""Helpers that back up and restore a node in memory."""

import base64
from collections.abc import Sequence

from nuntwist.base.log_entry import SET, LogEntry
from nuntwist.storage.archive_format import ArchiveHead, ArchiveWriter, DatabaseHead
from nuntwist.testing import LineConnection, MemoryNode


def begin(admin: LineConnection, names: str = "") -> str:
    """Start a backup and return its id."""
    word, number, entries = admin.ask(f"backup-begin {names}").removesuffix("\nok \n").split(" ")
    assert (word, int(entries) >= 0) == ("backup", True)
    return number


def read_on(admin: LineConnection, number: str) -> bytes:
    """Return the next chunk of a backup, or empty bytes at its end."""
    response = admin.ask(f"backup-read {number}").removesuffix("\nok \n")
    if response == "backup-end":
        return b""
    return base64.b64decode(response.removeprefix("backup-data "), validate=True)


def rest_of(admin: LineConnection, number: str) -> bytes:
    """Return all remaining bytes of a backup."""
    return b"".join(iter(lambda: read_on(admin, number), b""))


def backup(node: MemoryNode, names: str = "") -> bytes:
    """Back up a node and return the whole archive."""
    admin = node.admin()
    return rest_of(admin, begin(admin, names))


def restore(
    admin: LineConnection, archive: bytes, mode: str = "new", size: int = 1_000
) -> list[str]:
    """Restore an archive by uploading it in chunks of ``size`` bytes.

    Return the lines of the response to ``restore-commit``, or of the first error if there is one.
    """
    number = admin.ask(f"restore-begin {mode}").split()[1]
    for start in range(0, len(archive), size):
        text = base64.b64encode(archive[start : start + size]).decode()
        response = admin.ask(f"restore-write {number} {text}")
        if response != "ok \n":
            return response.splitlines()
    return admin.ask(f"restore-commit {number}").splitlines()


def raw(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def archive_of(name: str, entries: Sequence[tuple[str, str, int]], strategy: str = "none") -> bytes:
    """Return an archive of one database with the given (key, value, version) entries.

    To include bytes that are invalid UTF-8, pass them as surrogate escapes.
    """
    member, writer = DatabaseHead(name.encode(), strategy.encode()), ArchiveWriter()
    ops = [LogEntry(raw(value), version, 0, 0, SET, 0, raw(key)) for key, value, version in entries]
    head = ArchiveHead("2026-01-01T00:00:00+00:00", 0, "test", (member,))
    return writer.begin(head) + writer.database(member) + writer.entries(ops) + writer.end()
