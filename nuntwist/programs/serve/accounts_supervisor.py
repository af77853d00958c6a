"""Runs the accounts server as a child process of the node.

The node owns the listening socket, and each process of the server inherits it. So both start at the
same time, and an early request or login waits for the server instead of failing. A running server
sends a heartbeat every second, and is replaced if the heartbeats stop.
"""

import os
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, override

from twisted.application.service import Service
from twisted.internet.defer import Deferred, succeed
from twisted.internet.protocol import Protocol
from twisted.logger import Logger, LogLevel

from nuntwist.accounts import config as accounts_config
from nuntwist.base.clock import IClock
from nuntwist.base.lifecycle import Timer
from nuntwist.base.metrics import Counters
from nuntwist.programs.serve.restored_accounts import switch_to_pending
from nuntwist.server.children.supervision import START_SECONDS, ChildProcess, restart_delay

CHECK_SECONDS: Final = 0.25
SILENT_SECONDS: Final = 4.0
"""After this time without a heartbeat, the server does not count as ready."""
FROZEN_SECONDS: Final = 10.0
"""After this time without a heartbeat, the server is killed."""
HOLD_SECONDS: Final = 5.0
"""How long early requests are held while the first process may not be started."""
STOP_SECONDS: Final = 10.0
BACKLOG: Final = 1024
_logger = Logger("nuntwist.accounts")


def accounts_socket() -> socket.socket:
    """Return a socket that listens on a free loopback port."""
    listener = socket.create_server(("127.0.0.1", 0), backlog=BACKLOG)
    listener.setblocking(False)
    return listener


class AccountsService(Service):
    """Keeps the accounts server running, and switches to accounts that were restored.

    :param environment: the server's environment.
    :param listener: the server's socket.
    :param counters: the node's metrics, which show the state of the server.
    :param may_start: returns whether a process may be started now.
    :ivar first_start: fires with whether the first process has become ready.
    """

    def __init__(
        self,
        environment: Mapping[str, str],
        listener: socket.socket,
        reactor: Any,
        clock: IClock,
        counters: Counters,
        may_start: Callable[[], bool] = lambda: True,
    ) -> None:
        self._counters = counters
        self._may_start = may_start
        self.first_start: Deferred[bool] = Deferred()
        self._environment = environment
        self._listener = listener
        self._reactor = reactor
        self._clock = clock
        directory = environment.get("ACCOUNTS_DATA")
        self._restored = Path(directory, accounts_config.PENDING) if directory else None
        self._timer = Timer(clock, CHECK_SECONDS, self._check)
        self._process: _AccountsProcess | None = None
        self._retry_delay = 0.0
        self._retry_at = 0.0
        self._hold_until = 0.0

    @property
    def is_ready(self) -> bool:
        """Whether a process accepts requests."""
        return self._process is not None and self._process.is_responsive

    @override
    def startService(self) -> None:
        """Start the server; raise StartError if restored accounts cannot be moved into place."""
        if self._restored is not None and _has_files(self._restored):
            _switch_to_restored(self._restored.parent)
        super().startService()
        self._hold_until = self._clock.seconds() + HOLD_SECONDS
        self._reactor.callWhenRunning(self._check)
        self._timer.startService()

    @override
    def stopService(self) -> Deferred[None]:
        """Stop the server; fires when it has exited."""
        super().stopService()
        self._timer.stopService()
        return succeed(None) if self._process is None else self._process.stop(STOP_SECONDS)

    def _check(self) -> None:
        self._counters.accounts_failing = not self.is_ready
        if self._process is not None:
            if self._process.is_waiting:
                self._refuse_waiting_requests()
        elif self._clock.seconds() >= self._retry_at and self._may_start():
            self._spawn()
        elif self.first_start.called or self._clock.seconds() >= self._hold_until:
            self._refuse_waiting_requests()

    def _refuse_waiting_requests(self) -> None:
        """Close the connections that no process will accept soon, so that their clients get 502."""
        with suppress(OSError):
            for _ in range(BACKLOG):
                connection, _address = self._listener.accept()
                connection.close()

    def _spawn(self) -> None:
        self._process = _AccountsProcess(self._on_ready, self._on_end, self._reactor, self._clock)
        try:
            self._process.start(self._environment, self._listener)
        except OSError as error:
            self._on_end(f"cannot be started ({error.strerror})")

    def _on_ready(self) -> None:
        self._counters.accounts_failing = False
        self._retry_delay = 0.0
        if self._restored is not None:
            # The folder of restored accounts is empty after the switch.
            with suppress(OSError):
                self._restored.rmdir()
        if not self.first_start.called:
            self.first_start.callback(True)

    def _on_end(self, what: str) -> None:
        self._counters.accounts_failing = True
        self._process = None
        if not self.running:
            return
        self._counters.accounts_restarts += 1
        _logger.error("the accounts server {what}; nobody can sign in until it is back", what=what)
        self._retry_at = self._clock.seconds() + self._retry_delay
        self._retry_delay = restart_delay(self._retry_delay)
        if not self.first_start.called:
            self.first_start.callback(False)


def _has_files(directory: Path) -> bool:
    try:
        return bool(os.listdir(directory))
    except OSError:
        return False


def _switch_to_restored(directory: Path) -> None:
    switch_to_pending(directory)
    _logger.info("the accounts were restored")


class _StateChannel(Protocol):
    """Receives the bytes with which the accounts server reports its state."""

    def __init__(self, on_state: Callable[[bytes], None]) -> None:
        self._on_state = on_state

    @override
    def dataReceived(self, data: bytes) -> None:
        self._on_state(data[-1:])


class _AccountsProcess(ChildProcess):
    """One run of ``python -m nuntwist.accounts``.

    :ivar is_waiting: whether its start waits for PostgreSQL.
    """

    def __init__(
        self,
        on_ready: Callable[[], None],
        on_end: Callable[[str], None],
        reactor: Any,
        clock: IClock,
    ) -> None:
        super().__init__(reactor, clock)
        self.is_waiting = False
        self._has_started = False
        self._report_ready = on_ready
        self._report_end = on_end

    @property
    def is_responsive(self) -> bool:
        """Whether the process has started, and has sent a heartbeat recently."""
        return self._has_started and self._watchdog.silence < SILENT_SECONDS

    def start(self, environment: Mapping[str, str], listener: socket.socket) -> None:
        """Start the process; raise OSError if that fails."""
        channel = _StateChannel(self._on_state)
        self._spawn("nuntwist.accounts", None, channel, [listener.fileno()], environment)

    def _on_state(self, state: bytes) -> None:
        if not self.is_running:
            return
        self.is_waiting = state == accounts_config.WAITING
        if self.is_waiting:
            self._watchdog.expect(START_SECONDS)
            return
        self._watchdog.expect(FROZEN_SECONDS)
        if not self._has_started:
            self._has_started = True
            self._report_ready()

    @override
    def _on_line(self, descriptor: int, line: str) -> None:
        level = LogLevel.info if descriptor == 1 else LogLevel.warn
        _logger.emit(level, "{line}", line=line, log_kind=line)

    @override
    def _on_silence(self) -> None:
        what = f"responded for {FROZEN_SECONDS:g} s" if self._has_started else "started in time"
        _logger.error("the accounts server has not {what}, and is killed", what=what)
        self._kill()

    @override
    def _on_end(self, what: str) -> None:
        self._report_end(what)
