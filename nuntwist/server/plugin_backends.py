"""Wraps the storage or the log of a plugin, so that the node can rely on its interface.

A wrapper verifies the plugin's object, reports calls that hang, and gives them up at a stop. It
turns an unexpected exception into an error that the interface names, or ends the process.
"""

import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, override

from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.logger import Logger
from twisted.python.components import proxyForInterface
from twisted.python.failure import Failure
from zope.interface import implementer

from nuntwist.base.file_access import InThread
from nuntwist.base.log_entry import Epoch, LogEntry, Position
from nuntwist.core.operations.hanging_calls import HANG_SECONDS, NO_SNAPSHOT
from nuntwist.core.operations.plugin_calls import PluginCalls
from nuntwist.errors import CorruptData, StartError, StorageUnavailable
from nuntwist.interfaces import IOplog, ISnapshotWriter, IStorage, Received, SnapshotHeader
from nuntwist.plugin_loading import starting, verify_plugin

MAY_BE_ASYNC = ("load", "tidy", "finish_round", "drop", "sync", "rotate", "forget", "keep")
_Errors = tuple[type[Exception], ...]
_REFUSALS = (ValueError, CorruptData, StorageUnavailable)
_logger = Logger("nuntwist.plugins")


class _Backend:
    """What the two wrappers share.

    :ivar original: the object of the plugin.
    :raise StartError: if it lacks a method.
    """

    _interface: Any
    _noun: str

    def __init__(self, original: Any, name: str, calls: PluginCalls) -> None:
        self.original = original
        self._name = name
        self._label = f"{self._noun} {name}"
        self._calls = calls
        self._is_given_up = False
        self._verify(methods_only=True)

    def _verify(self, methods_only: bool) -> None:
        verify_plugin(
            self._interface,
            self.original,
            f"The {self._label}",
            may_be_async=MAY_BE_ASYNC,
            methods_only=methods_only,
        )

    def open(self) -> None:
        # If the plugin blocks here, this is the last line of the server log.
        _logger.info("opening the {label}", label=self._label)
        with starting(f"The {self._label}"):
            self.original.open()
        try:
            self._verify(methods_only=False)
        except StartError:
            self.close()
            raise

    def close(self) -> None:
        # ``guarded`` skips the call after another one was given up, which may still hold a lock.
        with suppress(StorageUnavailable), self.guarded("close"):
            self.original.close()

    def _checked(self, entries: Sequence[LogEntry]) -> Sequence[LogEntry]:
        """Return entries that the plugin has read; raise StartError if they have another type."""
        first: object = entries[0] if entries else None
        if not isinstance(first, LogEntry | None):
            raise StartError(
                f"The {self._label} has read a {type(first).__name__} instead of a LogEntry. Make"
                " each entry with nuntwist.plugins.LogEntry(*row). To write one, read its fields by"
                " name, as in entry.value, or use msgspec.structs.astuple(entry)."
            )
        return entries

    def _give_up(self, call: str) -> None:
        self._is_given_up = True
        _logger.error("the node stops without waiting for {call}", call=call)

    @contextmanager
    def guarded(self, method: str, *expected: type[Exception]) -> Iterator[None]:
        """Log an exception that the interface does not name, and raise StorageUnavailable."""
        if self._is_given_up:
            raise StorageUnavailable(f"the {self._label} hangs")
        try:
            yield
        except Exception as error:
            if isinstance(error, (StorageUnavailable, *expected)):
                raise
            self._calls.failed(self._name, Failure(), f"its {method}() has not succeeded")
            reason = f"{method}() of the {self._label} has raised {type(error).__name__}: {error}"
            raise StorageUnavailable(reason) from None

    def wait_for(
        self, method: str, call: Callable[[], object], *expected: type[Exception]
    ) -> Deferred[Any]:
        """Make a call that may wait. It is :meth:`guarded`, and is reported if it hangs."""
        description = f"{method}() of the {self._label}"
        # The plugin's own Deferred may ignore a cancellation, so the node waits for another one.
        outcome: Deferred[Any] = Deferred()

        def complete(result: object) -> None:
            if not outcome.called:
                outcome.callback(result)

        async def wait() -> Any:
            def give_up() -> None:
                self._give_up(description)
                complete(Failure(StorageUnavailable(f"{description} hangs")))
                running.cancel()

            with self.guarded(method, *expected):
                running = maybeDeferred(call).addBoth(complete)
                with self._calls.hanging.watch(description, NO_SNAPSHOT, give_up):
                    return await outcome

        return Deferred.fromCoroutine(wait())

    def _log_failure(self, failure: Failure) -> None:
        """Log the failure of a cleanup, whose caller expects none."""
        _logger.warn("the {label} keeps old data: {why}", label=self._label, why=str(failure.value))


@implementer(IStorage)
class PluginStorage(_Backend):
    """The storage of a plugin; :class:`nuntwist.interfaces.IStorage` describes the methods.

    :ivar suspended: why the storage must not be changed; None if it may be.
    """

    _interface = IStorage
    _noun = "storage"

    def __init__(
        self, original: IStorage, name: str, calls: PluginCalls, in_thread: InThread
    ) -> None:
        super().__init__(original, name, calls)
        self._in_thread = in_thread
        self.suspended: str | None = None

    def suspend(self, reason: str | None) -> None:
        """Stop changing the storage, for a reason that operators see; None resumes."""
        self.suspended = reason

    @property
    def held(self) -> dict[int, SnapshotHeader]:
        held: dict[int, SnapshotHeader] = self.original.held
        return held

    @property
    def has_remote_copy(self) -> bool:
        return bool(getattr(self.original, "has_remote_copy", False))

    @override
    def open(self) -> None:
        with self._reading("open"):
            super().open()

    def load(
        self,
        database: Callable[[SnapshotHeader], None],
        entries: Callable[[Sequence[LogEntry]], None],
    ) -> Deferred[None]:
        def add_entries(batch: Sequence[LogEntry]) -> None:
            entries(self._checked(batch))

        async def load() -> None:
            with self._reading("load"):
                await maybeDeferred(self.original.load, database, add_entries)

        return Deferred.fromCoroutine(load())

    @contextmanager
    def _reading(self, method: str) -> Iterator[None]:
        try:
            with self.guarded(method, StartError, CorruptData):
                yield
        except (CorruptData, StorageUnavailable) as error:
            # `nun-db oplog repair`, which is the usual advice, cannot repair a plugin's storage.
            raise StartError(
                f"The snapshots in the {self._label} cannot be read: {error}. Nothing was changed;"
                " repair that storage, or restore a backup on a new node."
            ) from None

    def tidy(self) -> Deferred[None]:
        if self.suspended:
            return succeed(None)
        return self.wait_for("tidy", self.original.tidy).addErrback(self._log_failure)

    def begin(self, header: SnapshotHeader, changed: Collection[int] | None) -> ISnapshotWriter:
        if self.suspended:
            raise StorageUnavailable(self.suspended)
        expected = () if changed is None else (ValueError,)
        with self.guarded("begin", *expected):
            writer = self.original.begin(header, changed)
            verify_plugin(ISnapshotWriter, writer, "Its writer", may_be_async=["commit"])
        return _PluginWriter(writer, self)

    def finish_round(self) -> Deferred[None]:
        return self.wait_for("finish_round", self.original.finish_round)

    def drop(self, database_id: int) -> Deferred[None]:
        if self.suspended:
            # The snapshot stays in ``held``, so a later round drops it.
            return succeed(None)
        dropped = self.wait_for("drop", lambda: self.original.drop(database_id))
        return dropped.addErrback(self._log_failure)

    @override
    def close(self) -> None:
        # Nothing waits for ``tidy`` and ``abort``, so their work may still run in the thread.
        is_idle = threading.Event()
        self._in_thread(is_idle.set)
        if not self._is_given_up and not is_idle.wait(HANG_SECONDS):
            self._give_up(f"the thread of the {self._label}")
        super().close()


@implementer(ISnapshotWriter)
class _PluginWriter:
    def __init__(self, original: ISnapshotWriter, storage: PluginStorage) -> None:
        self._original = original
        self._storage = storage

    def write(self, partition: int, entries: Sequence[LogEntry]) -> None:
        with self._storage.guarded("write"):
            self._original.write(partition, entries)

    def commit(self) -> Deferred[None]:
        return self._storage.wait_for("commit", self._original.commit)

    def abort(self) -> None:
        with self._storage.guarded("abort"):
            self._original.abort()


class PluginOplog(_Backend, proxyForInterface(IOplog)):  # type: ignore[misc]  # A dynamic class.
    """The log of a plugin; :class:`nuntwist.interfaces.IOplog` describes the methods.

    :param fatal: ends the process, with a reason.
    """

    _interface = IOplog
    _noun = "log"

    def __init__(
        self, original: IOplog, name: str, calls: PluginCalls, fatal: Callable[[str], object]
    ) -> None:
        super().__init__(original, name, calls)
        self._fatal = fatal
        self._is_closed = False

    @override
    def close(self) -> None:
        self._is_closed = True
        super().close()

    def _change(self, method: str, *arguments: object, refusals: _Errors = ()) -> Any:
        """Call a method that changes the log. An exception ends the process, because the log may
        then differ from the state in memory.

        :param refusals: the exceptions that are harmless, if the end of the log has not moved.
        """
        last = self.original.last if refusals else None
        try:
            return getattr(self.original, method)(*arguments)
        except Exception as error:
            is_refused = isinstance(error, refusals) and self.original.last == last
            if not (is_refused or self._is_closed):
                self._calls.failed(self._name, Failure(), "the process exits")
                self._fatal(f"{method}() of the {self._label} has raised {error!r}")
            raise

    def read(self, after: int) -> Iterator[Sequence[LogEntry]]:
        return map(self._checked, self.original.read(after))

    def append(self, epoch: Epoch, entries: Sequence[LogEntry], committed: int = 0) -> None:
        self._change("append", epoch, entries, committed)

    def append_records(self, records: Sequence[Received]) -> None:
        self._change("append_records", records, refusals=_REFUSALS)

    def cut(self, index: int, saved_as: str) -> int:
        removed: int = self._change("cut", index, saved_as, refusals=_REFUSALS)
        return removed

    def replace(self, position: Position, commit: Callable[[], None]) -> None:
        self._change("replace", position, commit, refusals=(StorageUnavailable,))

    def tick(self) -> None:
        # An exception would end the timer, and with it the periodic flushes.
        with suppress(StorageUnavailable), self.guarded("tick"):
            self.original.tick()

    def sync(self) -> Deferred[None]:
        return self.wait_for("sync", self.original.sync)

    def rotate(self) -> Deferred[int]:
        return self.wait_for("rotate", self.original.rotate)

    def forget(self, index: int, keep: int | None = None) -> Deferred[int]:
        return self.wait_for("forget", lambda: self.original.forget(index, keep))

    def keep(self, index: int, saved_as: str) -> Deferred[int]:
        return self.wait_for(
            "keep", lambda: self.original.keep(index, saved_as), ValueError, CorruptData
        )


class TimedPluginOplog(PluginOplog):
    """The log of a plugin that does its own flushing, which the node cannot see. Each wait for
    ``durable`` to advance counts as a flush: it begins at an append, or at the end of the previous
    wait if entries are left."""

    def __init__(
        self, original: IOplog, name: str, calls: PluginCalls, fatal: Callable[[str], object]
    ) -> None:
        super().__init__(original, name, calls, fatal)
        self._progressed: Callable[[], None] = lambda: None
        # When the current wait began, and the value of `durable` then; None if no entry waits.
        self._wait: tuple[float, int] | None = None

    @property
    def progressed(self) -> Callable[[], None]:
        return self._progressed

    @progressed.setter
    def progressed(self, function: Callable[[], None]) -> None:
        self._progressed = function
        self.original.progressed = self._on_progress

    def _on_progress(self) -> None:
        self._record_flush()
        self._progressed()

    @override
    def _change(self, method: str, *arguments: object, refusals: _Errors = ()) -> Any:
        if method in ("cut", "replace"):
            # These move `durable` without a flush of the entries that have waited.
            self._wait = None
        elif self._wait is None:
            self._wait = self._calls.clock.seconds(), self.original.durable
        result = super()._change(method, *arguments, refusals=refusals)
        self._record_flush()
        return result

    def _record_flush(self) -> None:
        if self._wait is None:
            return
        began, durable_before = self._wait
        durable = self.original.durable
        if durable > durable_before:
            now = self._calls.clock.seconds()
            self._calls.counters.flushes.observe(now - began)
            self._wait = (now, durable) if durable < self.original.last.index else None
