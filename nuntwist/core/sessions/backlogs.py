"""Records which keys the lagging sessions lack, at a cost that hardly depends on their number.

A pattern holds its changed keys once, in a *backlog*, and each lagging session has a cursor in it.
A live query needs no backlog, because its window knows when each row has last changed. Only a key
that a session watches by name is recorded for that session.

All of it belongs to a subscription, and ends with it. So no key is sent after its right has ended.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from nuntwist.base.log_entry import EXPIRED
from nuntwist.core.sessions.topics import KeyTopic, Sessions
from nuntwist.model.queries.window import RowCursor

QUEUED_KEY_MEMORY: Final = 100
"""The memory overhead of a key that waits for a lagging session, in bytes and without its name."""
_BACKLOG_MEMORY: Final = 900


class Backlog:
    """The keys of a pattern that its lagging sessions lack, in the order of their last change.

    :ivar watchers: all sessions of the pattern. The ``id`` of this dictionary names the backlog.
    :ivar cursors: for each lagging session, the sequence number up to which it has the changes.
    :ivar expired: for each key, whether its last change was an expiry.
    :ivar size: its memory in bytes, without the cursors.
    """

    def __init__(self, watchers: Sessions) -> None:
        self.watchers = watchers
        self.cursors: dict[Any, int] = {}
        self.keys: list[bytes] = []
        self.expired: dict[bytes, bool] = {}
        self.size = _BACKLOG_MEMORY
        # The sequence number of each key's last change, in the order of ``keys`` and by key.
        self._sequences: list[int] = []
        self._sequence_of: dict[bytes, int] = {}
        self._trim_above = 0

    def start_of(self, session: Any) -> int:
        """Return the place in ``keys`` of the first key that a session lacks."""
        return bisect_right(self._sequences, self.cursors[session])

    def count_for(self, session: Any) -> int:
        """Return how many keys a session lacks."""
        return len(self.keys) - self.start_of(session)

    def lacks(self, session: Any, key: bytes) -> bool:
        """Whether a session has yet to be sent a key."""
        return session in self.cursors and self._sequence_of.get(key, 0) > self.cursors[session]

    def advance(self, session: Any, end: int) -> None:
        """Record that a session was sent the keys before the place ``end``."""
        if end > self.start_of(session):
            self.cursors[session] = self._sequences[end - 1]

    def extend(self, topic: KeyTopic) -> None:
        """Add the changes that the pattern's topic has recorded since the last call."""
        newest = self._sequences[-1] if self.keys else 0
        for entry in reversed(list(topic.since(newest))):
            key = entry.key
            if key in self._sequence_of:
                place = bisect_left(self._sequences, self._sequence_of[key])
                del self.keys[place]
                del self._sequences[place]
            else:
                self.size += QUEUED_KEY_MEMORY + len(key)
            sequence, _ = topic.changes[key]
            self.keys.append(key)
            self._sequences.append(sequence)
            self._sequence_of[key] = sequence
            self.expired[key] = entry.version == EXPIRED
        if len(self.keys) > self._trim_above:
            # A session that the current pass has yet to visit may need all after ``floor``.
            self._trim(min(topic.floor, *self.cursors.values()))

    def _trim(self, sequence: int) -> None:
        """Forget the keys whose last change is not after a sequence number."""
        count = bisect_right(self._sequences, sequence)
        for key in self.keys[:count]:
            del self._sequence_of[key]
            del self.expired[key]
            self.size -= QUEUED_KEY_MEMORY + len(key)
        del self.keys[:count]
        del self._sequences[:count]
        # Finding the oldest cursor visits all of them, so wait until the backlog has grown.
        self._trim_above = len(self.keys) * 5 // 4


@dataclass(slots=True)
class WindowProgress:
    """How much of the changes of one live query a lagging session was sent.

    :ivar known: the sequence number of the result that it has, as a list of keys.
    :ivar cursor: the last row whose value it has. Values are sent before the list that names them.
    :ivar refreshed: the sequence number at which the catch-up has last found the result current.
    """

    known: int
    cursor: RowCursor
    refreshed: int | None = None


@dataclass(slots=True, eq=False)
class Lag:
    """What one lagging session lacks, for each of its subscriptions.

    :ivar keys: the changed keys that it watches by name, each with whether it has expired.
    :ivar backlogs: the backlogs in which it has a cursor, by the ``id`` of their watchers.
    :ivar windows: its progress with each live query that has changed, by name.
    :ivar unfollowed: a prefix of all keys that it may have been sent in this lag, and whose removal
        it would not be sent; None if there are none. These are the keys of subscriptions that have
        ended, and the rows of live queries.
    """

    keys: dict[bytes, bool] = field(default_factory=dict)
    backlogs: dict[int, Backlog] = field(default_factory=dict)
    windows: dict[bytes, WindowProgress] = field(default_factory=dict)
    unfollowed: bytes | None = None

    def add_unfollowed(self, pattern: bytes) -> None:
        """Shorten ``unfollowed`` so that it covers a key or a pattern."""
        prefix = pattern.removesuffix(b"*")
        shared = prefix if self.unfollowed is None else self.unfollowed
        while not prefix.startswith(shared):
            shared = shared[:-1]
        self.unfollowed = shared

    def overlaps_unfollowed(self, pattern: bytes) -> bool:
        """Whether a key or a pattern may match a key that begins with ``unfollowed``."""
        if self.unfollowed is None:
            return False
        prefix = pattern.removesuffix(b"*")
        return prefix.startswith(self.unfollowed) or self.unfollowed.startswith(prefix)


class Backlogs:
    """The lags of all sessions of a node, and the backlogs that they share.

    :param charge: counts bytes, which may be negative, for a session; for None if they are shared.
    """

    def __init__(self, charge: Callable[[Any, int], None]) -> None:
        self._charge = charge
        self._lags: dict[Any, Lag] = {}
        self._backlogs: dict[int, Backlog] = {}

    def begin(self, session: Any) -> Lag:
        """Return a new, empty lag for a session that falls behind."""
        self.end(session)
        lag = self._lags[session] = Lag()
        return lag

    def end(self, session: Any) -> None:
        """Forget all that a session lacks."""
        if (lag := self._lags.get(session)) is not None:
            self.remove_keys(session, list(lag.keys))
            for backlog in list(lag.backlogs.values()):
                self.leave(session, backlog)
            del self._lags[session]

    def discard(self, session: Any, name: bytes, watchers: Sessions, is_window: bool) -> None:
        """Forget what a session lacks of a subscription that ends.

        :param watchers: the sessions that share this subscription.
        """
        if (lag := self._lags.get(session)) is None:
            return
        if is_window:
            lag.windows.pop(name, None)
            return
        lag.add_unfollowed(name)
        if name in lag.keys:
            self.remove_keys(session, [name])
        if (backlog := lag.backlogs.get(id(watchers))) is not None:
            self.leave(session, backlog)

    def collect(self, session: Any, topic: KeyTopic, known: int) -> int:
        """Keep for a lagging session the changes of a topic after the sequence number ``known``.

        :return: how many keys of a pattern the session now lacks; 0 if the topic is one key.
        """
        lag = self._lags[session]
        if not topic.is_pattern:
            for entry in topic.since(known):
                if entry.key not in lag.keys:
                    self._charge(session, QUEUED_KEY_MEMORY + len(entry.key))
                lag.keys[entry.key] = entry.version == EXPIRED
            return 0
        name = id(topic.sessions)
        if (backlog := self._backlogs.get(name)) is None:
            backlog = self._backlogs[name] = Backlog(topic.sessions)
            self._charge(None, backlog.size)
        if name not in lag.backlogs:
            lag.backlogs[name] = backlog
            backlog.cursors[session] = max(known, topic.floor)
            self._charge(session, QUEUED_KEY_MEMORY)
        size_before = backlog.size
        backlog.extend(topic)
        self._charge(None, backlog.size - size_before)
        return backlog.count_for(session)

    def remove_keys(self, session: Any, keys: list[bytes]) -> None:
        """Forget keys that a session watches by name."""
        queue = self._lags[session].keys
        for key in keys:
            del queue[key]
        self._charge(session, -QUEUED_KEY_MEMORY * len(keys) - sum(map(len, keys)))

    def leave(self, session: Any, backlog: Backlog) -> None:
        """Remove a session's cursor. A backlog ends with its last cursor."""
        name = id(backlog.watchers)
        del self._lags[session].backlogs[name]
        del backlog.cursors[session]
        self._charge(session, -QUEUED_KEY_MEMORY)
        if not backlog.cursors:
            del self._backlogs[name]
            self._charge(None, -backlog.size)

    def share_of(self, session: Any) -> int:
        """Return a session's part of the bytes of the backlogs that it uses."""
        if (lag := self._lags.get(session)) is None:
            return 0
        return sum([backlog.size // len(backlog.cursors) for backlog in lag.backlogs.values()])
