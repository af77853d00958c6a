"""The content of a database at each position of each log.

Pages are told a position with what they see. So each picture can be compared with the content that
the database had there, even if that part of the log was cut off later.
"""

from __future__ import annotations

import json
from typing import Any, Final, TypeAlias

from nuntwist.interfaces import Received
from nuntwist.jsonrpc.values import to_json, version_of
from nuntwist.values import DATABASE, INDEX, KEY, KIND, REMOVE, SET, VALUE

Picture: TypeAlias = dict[str, tuple[str, Any]]
"""The version and the value of each key."""
EMPTY: Final[Picture] = {}


class States:
    """All contents of one database, in all logs of a run.

    :ivar database: its id; 0 until it exists.
    """

    def __init__(self) -> None:
        self.database = 0
        self._after: dict[bytes, Picture] = {}
        self._at: dict[str, Picture] = {}

    def logged(self, record: Received, hashed: bytes, before: bytes) -> None:
        """A record was written to a log.

        :param hashed: the hash of the log up to the record; ``before`` is that without it.
        """
        if hashed in self._after:
            return
        content = self._after.get(before, EMPTY)
        for op in record.ops:
            key = op[KEY].decode()
            is_here = op[DATABASE] == self.database and op[KIND] in (SET, REMOVE)
            if is_here and not key.startswith("$"):
                content = content.copy()
                content.pop(key, None)
                if op[VALUE] is not None:
                    content[key] = version_of(op).decode(), json.loads(to_json(op[VALUE]))
            self._at[f"{record.epoch.number}-{op[INDEX]}"] = content
        self._after[hashed] = content

    def at(self, position: str) -> Picture | None:
        """The content at a position; None if no log had it."""
        return self._at.get("-".join(position.split("-")[:2]))
