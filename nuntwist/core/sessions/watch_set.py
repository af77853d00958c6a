"""What one session watches, and how far it has been sent the changes."""

import sys
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

from nuntwist.base.client_memory import shrink_if_sparse
from nuntwist.model.access.policy import NO_RIGHTS, Policy, Principal
from nuntwist.model.database import SERVER_PREFIXES

if TYPE_CHECKING:
    from nuntwist.core.protocol.jsonrpc.encoding import Notify
    from nuntwist.core.sessions.query_results import ResultTopic
    from nuntwist.core.sessions.topics import LiveTopic
    from nuntwist.model.database import StoredDatabase


@dataclass(frozen=True, slots=True)
class ReadScope:
    """Which keys a session of the JSON dialect may be sent, and how notifications are framed for
    it. Watchers with equal scopes share the same encoded messages.

    :ivar notify: encodes a notification for the transport.
    :ivar fingerprint: identifies the database and the policy, so that scopes can be compared.
    """

    notify: Notify
    fingerprint: bytes = b""
    policy: Policy = field(default=NO_RIGHTS, compare=False)

    def shows(self, key: bytes, is_named: bool) -> bool:
        """Whether the session may be sent a key. The server's internal keys are never sent.

        :param is_named: whether the key is watched by its exact name, and not through a pattern.
        """
        return self.policy.shows(key, is_named) and not key.startswith(SERVER_PREFIXES)


_NO_SCOPE: Final = ReadScope(lambda method, position, fields: b"")


@dataclass(slots=True, eq=False, repr=False)
class WatchSet:
    """The subscriptions of a session. Other modules read the fields, and change them only through
    the methods. ``Subscriptions`` keeps the reverse index, from keys to sessions.

    Invariants:

    - ``watching`` and ``watched_as`` have the same databases, each with at least one name.
    - ``count`` is the number of names in ``watching``.
    - Every name in ``windows`` is also in ``watching``.

    :ivar read_scope: the keys that it may be sent; unused in the classic dialect. It is replaced
        only while nothing is watched.
    :ivar watching: the watched keys, by database.
    :ivar windows: its live queries, by the name under which they are watched.
    :ivar results: those of its ``windows`` that are results of query functions.
    :ivar watched_as: the identity with whose rights it watches keys, by database.
    :ivar size: the memory of its subscriptions, without the shared results of live
        queries.
    :ivar known: the sequence number (:mod:`nuntwist.core.sessions.topics`) up to which the
        changes of its watches were sent to it, or queued for it.
    :ivar has_watched: whether a ``watch`` request, even one without patterns, has succeeded with
        this read scope.
    :ivar loading: the names whose initial state is being sent for a ``watch`` request.
    """

    read_scope: ReadScope = _NO_SCOPE
    watching: dict[StoredDatabase, set[bytes]] = field(default_factory=dict)
    windows: dict[bytes, LiveTopic] = field(default_factory=dict)
    results: dict[bytes, ResultTopic] = field(default_factory=dict)
    watched_as: dict[StoredDatabase, Principal] = field(default_factory=dict)
    count: int = 0
    size: int = 0
    known: int = 0
    has_watched: bool = False
    loading: Collection[bytes] = ()

    def set_loading(self, names: Collection[bytes]) -> None:
        """Record whose initial state is being sent; no names when that has ended."""
        self.loading = names

    def note_watched(self) -> None:
        """Record that a ``watch`` request has succeeded."""
        self.has_watched = True

    def add(self, database: StoredDatabase, name: bytes, principal: Principal) -> None:
        """Add a subscription that the session does not have yet."""
        self.watching.setdefault(database, set()).add(name)
        self.watched_as[database] = principal
        self.count += 1

    def attach_window(self, name: bytes, topic: LiveTopic) -> None:
        """Attach a live query to the subscription ``name``, which :meth:`add` has already added."""
        self.windows[name] = topic

    def attach_result(self, name: bytes, topic: ResultTopic) -> None:
        """Attach the result of a query function, as :meth:`attach_window` does a live query."""
        self.windows[name] = topic
        self.results[name] = topic

    def remove(self, database: StoredDatabase, name: bytes) -> None:
        """Remove a subscription that the session has, with its live query."""
        names = self.watching[database]
        names.remove(name)
        self.count -= 1
        shrink_if_sparse(names)
        for topics in (self.windows, self.results):
            if name in topics:
                del topics[name]
                shrink_if_sparse(topics)
        if not names:
            del self.watching[database]
            del self.watched_as[database]

    def watch_as(self, database: StoredDatabase, principal: Principal) -> None:
        """Change whose rights apply to the subscriptions in a watched database."""
        self.watched_as[database] = principal

    def set_scope(self, scope: ReadScope) -> None:
        """Replace the read scope, which decides which keys the session may be sent. The session
        must have no watches, because watchers are grouped by their scope."""
        self.read_scope = scope
        self.has_watched = False

    def renew_scope(self) -> None:
        """Cancel any sending of missed changes (catch-up) that is in progress. A catch-up stops
        when the session's scope is no longer the same object, so the scope is replaced with an
        equal copy."""
        self.read_scope = replace(self.read_scope)

    def suspend(self) -> None:
        """Send the session no more changes until :meth:`advance` is called. This cancels any
        catch-up, and makes the session appear to have all changes already."""
        self.renew_scope()
        self.known = sys.maxsize

    def charge(self, size: int) -> None:
        """Add bytes, which may be negative, to the memory of the subscriptions."""
        self.size += size

    def advance(self, sequence: int) -> None:
        """Record that all changes up to a sequence number were sent to the session, or queued for
        it."""
        self.known = sequence
