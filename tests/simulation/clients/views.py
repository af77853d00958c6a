"""A client's copy of the keys of one watch, and the comparison of that copy with the database."""

from typing import override

from nuntwist.client import watches
from nuntwist.client.state import Watch
from nuntwist.client.values import KeyValue
from tests.simulation.clients.windows import Query, Response, response_of
from tests.simulation.states import Picture


class View(Watch):
    """A watch that maintains a copy of its keys, as an application with a cache does.

    :param stored: an earlier view, from whose copy and position this view resumes.
    :ivar resumed: how often a node has resumed the watch from its position, without a reset.
    """

    def __init__(self, pattern: str, query: Query | None = None, stored: View | None = None):
        super().__init__(pattern, query, stored.picture.position if stored else "")
        self.picture: watches.Picture = watches.Picture(pattern, None)
        self.picture.position = self.position
        self.copy: Picture = dict(stored.copy) if stored else {}
        self.resumed = 0
        self._names: list[str] = []
        self._latest: dict[str, str] = {}
        self._problem: str | None = None

    @override
    def begin(self, reset: bool, sent: dict[str, KeyValue]) -> None:
        super().begin(reset, sent)
        self.resumed += not reset
        if reset:
            self._latest.clear()

    @override
    def put(self, entry: KeyValue) -> bool:
        if entry.value and entry.version is not None:
            before = self._latest.get(entry.key, entry.version)
            if index_of(before) > index_of(entry.version):
                self._problem = f"was sent {entry.key} {entry.version} after {before}"
            self._latest[entry.key] = entry.version
        return super().put(entry)

    def read(self, position: str) -> bool:
        """Bring the copy up to date, and return whether the watch had an update.

        :param position: the log position that the client core has reached.
        """
        delta = self.take(position)
        if delta is None:
            return False
        picture, self._names = self.picture.apply(delta), delta.order or []
        if picture.reset:
            self.copy = {key: one for key, one in self.copy.items() if key in picture}
        for key in picture.changed:
            if key in picture:
                self.copy[key] = self._versions[key] or "", picture[key]
            else:
                self.copy.pop(key, None)
        return True

    def difference(self, content: Picture) -> str | None:
        """Describe what is wrong with the copy, or return None if it is correct.

        :param content: the keys that match the pattern and that the client may read.
        """
        copy = self.copy
        if self._problem is not None:
            return self._problem
        if self.query is not None:
            shown, expected = self._window(self.query), response_of(self.query, content)
            if shown == expected:
                return None
            return f"has a wrong window for {self.query}: {shown!s:.400}, not {expected!s:.400}"
        if copy != content:
            wrong = [key for key in copy | content if copy.get(key) != content.get(key)]
            return f"sees other values of {sorted(wrong)} than there are"
        for key in sorted(key for key in self.picture.changed if key.startswith("pair/")):
            one, other = (copy.get(key[:-1] + end, ("", None))[1] for end in "ab")
            if one != other:
                return f"sees a part of a transaction: {key}"
        return None

    def _window(self, query: Query) -> Response:
        if query.get("count"):
            return self.picture.count
        levels = self.picture.prefixes
        return [(name, levels.get(name) or self.copy.get(name)) for name in self._names]


def index_of(version: str) -> int:
    """Return the log index of the write that created a version."""
    return int(version.partition("-")[0])
