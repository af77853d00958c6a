"""Delivers changes to the change listeners of plugins.

Each listener has a session that watches its patterns, like any client. The session is paused while
changes wait for their commit or for the listener, so :mod:`nuntwist.core.watches.catch_up` treats a
slow listener like any slow watcher. If the session ends (after a full sync, a restore, too many
changed keys, or an exception in the listener), a new one resumes after the last change that the
listener has handled.
"""

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, override

from msgspec import json
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from nuntwist.base.clock import cancel_timer
from nuntwist.base.lifecycle import FeaturePart
from nuntwist.base.log_entry import NO_EPOCH, Epoch
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.operations.local_session import NodeSession
from nuntwist.core.operations.plugin_calls import PluginCalls
from nuntwist.core.protocol.calls.results import Watching
from nuntwist.core.protocol.jsonrpc.watches import WatchParams, watch
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.watches.resume import index_of
from nuntwist.errors import CommandError, ErrorKind, StorageUnavailable
from nuntwist.interfaces import IChangeListener
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.plugin_arguments.changes import Changes
from nuntwist.model.plugin_arguments.local_database import LocalDatabase

CHECK_SECONDS: Final = 0.25
"""How often to check whether a plugin's listener must be started or stopped."""
MAX_DELAY: Final = 60.0
"""The longest delay before a failed listener is retried, in seconds. The delay starts at one
second, and doubles after each failure."""


class _Inbox:
    """The latest change of each key that the session has received but the listener has not.

    :ivar position: the resume token up to which ``entries`` is complete; empty while more changes
        of the same batch are still to arrive.
    """

    def __init__(self) -> None:
        self.entries: dict[str, dict[str, Any]] = {}
        self.position = ""
        self.has_ended = False
        self._arrived: Deferred[None] | None = None

    def add(self, message: bytes | None) -> None:
        if message is None:
            self.has_ended = True
        else:
            params = json.decode(message)
            self.entries.update((entry["key"], entry) for entry in params["changes"])
            self.position = params["position"]
        if self._arrived is not None:
            arrived, self._arrived = self._arrived, None
            arrived.callback(None)

    async def take(self, reset: bool) -> Changes | None:
        """Wait until a complete batch of changes has arrived, and return it. Return None if the
        session ends first."""
        while not (self.position or self.has_ended):
            self._arrived = Deferred()
            await self._arrived
        entries = self.entries
        position = self.position
        self.entries = {}
        self.position = ""
        values = {key: entry["value"] for key, entry in entries.items() if "value" in entry}
        removed = [] if reset else [key for key in entries if key not in values]
        return Changes(values, removed, position, reset) if position else None


@dataclass(eq=False)
class ListenerRunner(FeaturePart):
    """Runs one change listener of a plugin while its database exists. A listener with
    ``primary_only`` runs only while this node is the primary."""

    listener: IChangeListener
    database: LocalDatabase
    open_session: Callable[[Callable[[bytes | None], None]], NodeSession]
    catalogue: Catalogue
    journal: Journal
    node_state: NodeState
    scheduler: Scheduler
    calls: PluginCalls
    _timer: IDelayedCall | None = None
    _running: Deferred[None] | None = None
    _term: Epoch | None = None
    _position: str | None = None
    _delay: float = 0.0
    _not_before: float = 0.0

    @override
    def start(self) -> None:
        """Start the listener as soon as it may run on this node."""
        self._timer = self.scheduler.call_later(0.0, self._check)

    @override
    def stop(self) -> None:
        """Stop listening, and cancel the Deferred that the listener is waiting for."""
        cancel_timer(self._timer)
        self._timer = None
        if self._running is not None:
            self._running.cancel()

    def _current_term(self) -> Epoch | None:
        """Return a value that changes whenever the listener must restart; None if it may not run
        now. For a primary-only listener this is the epoch, which changes with each election."""
        if self._timer is None or (self.listener.primary_only and not self.node_state.is_elected):
            return None
        return self.journal.epoch if self.listener.primary_only else NO_EPOCH

    def _check(self) -> None:
        self._timer = self.scheduler.call_later(CHECK_SECONDS, self._check)
        term = self._current_term()
        if term != self._term and self._running is not None:
            self._running.cancel()
        if self._running is not None:
            return
        if term != self._term:
            # The listener may have advanced on another primary, so ask it again where to resume.
            self._term = term
            self._position = None
            self._not_before = 0.0
        is_there = self.database.name.encode() in self.catalogue.by_name
        is_ready = is_there and self.node_state.is_current
        if term is not None and is_ready and self.scheduler.seconds() >= self._not_before:
            self._running = Deferred.fromCoroutine(self._listen())
            self._running.addBoth(self._ended)

    def _ended(self, failure: Failure | None) -> None:
        self._running = None
        if failure is not None and self._current_term() == self._term:
            self._delay = min(max(1.0, 2 * self._delay), MAX_DELAY)
            self._not_before = self.scheduler.seconds() + self._delay
            self.calls.failed(self.listener.name, failure, "its changes will be delivered again")

    async def _call(self, method: str, *arguments: object) -> Any:
        """Call a method of the listener within the time limit, and wait for its result."""
        name = self.listener.name
        result = self.calls.time_limit.run(name, getattr(self.listener, method), *arguments)
        with self.calls.hanging.watch(f"{method}() of the plugin {name}", "it gets no changes"):
            if inspect.iscoroutine(result):
                return await self.calls.time_limit.run_steps(name, result)
            return await maybeDeferred(lambda: result)

    async def _listen(self) -> None:
        if self._position is None:
            stored = await self._call("position", self.database)
            if not isinstance(stored, str | None):
                raise TypeError("a position is a str or None")
            self._position = stored or ""
        database = self.catalogue.by_name.get(self.database.name.encode())
        if database is None or self._current_term() != self._term:
            return
        inbox = _Inbox()
        local = self.open_session(inbox.add)
        local.session.identity.set_peer(f"the watch of {self.listener.name}")
        local.select(database)
        params = WatchParams(list(self.listener.patterns), self._position)
        try:
            try:
                watching: Watching = await local.ask(watch(params))
            except CommandError as refusal:
                if refusal.error.kind in (ErrorKind.INVALID, ErrorKind.TOO_LARGE):
                    raise
                return
            inbox.position = watching.position.decode()
            reset = watching.reset
            while (changes := await inbox.take(reset)) and await self._tell(local, changes):
                reset = False
        finally:
            local.end()

    async def _tell(self, local: NodeSession, changes: Changes) -> bool:
        """Pass changes to the listener once they are committed; return whether to continue."""
        if local.session.status.closed:
            # A full sync or a restore may have closed the session and replaced the log. The resume
            # token of these changes may then be invalid, so do not deliver them.
            return False
        local.pipeline.session_manager.set_paused(local.session, True)
        # The Deferred of `when_committed` fires in the middle of request processing, where plugin
        # code must not run, so continue in a later reactor iteration.
        later: Deferred[object] = Deferred()
        committed = self.journal.when_committed(index_of(changes.position))
        committed.addErrback(lambda failure: failure.trap(StorageUnavailable))
        committed.addCallback(lambda lost: self.scheduler.call_later(0.0, later.callback, lost))
        if await later or self._current_term() != self._term:
            return False
        if changes.values or changes.removed or changes.reset:
            await self._call("changed", self.database, changes)
        self._position = changes.position
        self._delay = 0.0
        local.pipeline.session_manager.set_paused(local.session, False)
        return True
