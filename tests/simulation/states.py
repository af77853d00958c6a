"""The content of a database at each position of each log.

Clients receive a log position with each update. So a client's copy can be compared with the content
that the database had at that position, even if that part of the log was rolled back later.
"""

from typing import Any, Final

from msgspec import json

from nuntwist.base.log_entry import REMOVE, SET
from nuntwist.interfaces import Received
from nuntwist.model.json_values import to_json, version_of

type Picture = dict[str, tuple[str, Any]]
"""The content of a database: maps each key to its version and value."""
EMPTY: Final[Picture] = {}


class States:
    """The content of one database at every position, in all logs of a run.

    :ivar database: the id of the database; -1 until clients of the JSON dialect use it.
    """

    def __init__(self) -> None:
        self.database = -1
        self._after: dict[bytes, Picture] = {}
        self._at: dict[str, Picture] = {}
        self._keys: set[str] = set()
        self._matching: dict[tuple[str, ...], list[str]] = {}

    def logged(self, record: Received, hashed: bytes, before: bytes) -> None:
        """Compute the content after each operation of a record that was written to a log.

        :param hashed: the hash of the log including the record.
        :param before: the hash of the log before the record.
        """
        if hashed in self._after:
            return
        content = self._after.get(before, EMPTY)
        for op in record.entries:
            key = op.key.decode()
            is_here = op.database_id == self.database and op.kind in (SET, REMOVE)
            if is_here and not key.startswith("$"):
                if key not in self._keys:
                    self._keys.add(key)
                    self._matching.clear()
                content = content.copy()
                content.pop(key, None)
                if op.value is not None:
                    content[key] = version_of(op).decode(), json.decode(to_json(op.value))
            self._at[f"{record.epoch.number}-{op.index}"] = content
        self._after[hashed] = content

    def part(self, content: Picture, patterns: tuple[str, ...]) -> Picture:
        """Return the keys of ``content`` that match any of the patterns."""
        if "*" in patterns:
            return content
        if patterns not in self._matching:
            prefixes = tuple(pattern[:-1] for pattern in patterns if pattern.endswith("*"))
            keys = [key for key in self._keys if key in patterns or key.startswith(prefixes)]
            self._matching[patterns] = keys
        return {key: content[key] for key in self._matching[patterns] if key in content}

    def at(self, position: str) -> Picture | None:
        """Return the content at a position, or None if no log has had that position."""
        return self._at.get("-".join(position.split("-")[:2]))
