"""Records which processes share the memory with a node.

The node's memory limit depends on them, and they depend on its application. An offline restore
needs the same limit, but does not load the application, and may not even know its folder.
"""

from contextlib import suppress
from typing import Final

from msgspec import MsgspecError, Struct, json

from nuntwist.base.file_access import Files
from nuntwist.storage.data_directory import pieces_of, replace_durably

FILE_NAME: Final = "processes.json"


class ChildrenRecord(Struct, frozen=True):
    """Whether the node runs an application process, and an accounts server."""

    app_process: bool = False
    accounts: bool = False


def read_record(files: Files) -> ChildrenRecord | None:
    """Return the record of a data directory or of a backup; None if it cannot be read."""
    with suppress(OSError, MsgspecError, ValueError):
        return json.decode(b"".join(pieces_of(files, FILE_NAME, 0)), type=ChildrenRecord)
    return None


def write_record(files: Files, record: ChildrenRecord) -> None:
    """Store a record. A failure is ignored, because a node must start on a full disk too."""
    if record != read_record(files):
        with suppress(OSError):
            replace_durably(files, FILE_NAME, json.encode(record))
