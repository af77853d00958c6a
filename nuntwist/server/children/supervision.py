"""Starts a Python module as a child of the node, logs its output, and stops it."""

import contextlib
import json
import os
import pickle
import socket
import sys
from collections.abc import Mapping, Sequence
from typing import Any, Final, override

from twisted.internet.defer import Deferred
from twisted.internet.error import ProcessExitedAlready
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.protocol import Factory, ProcessProtocol, Protocol
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.server.children.watchdog import Watchdog

FIRST_DELAY: Final = 0.25
"""Seconds until a child that has exited is started again. The delay doubles with each failure."""
MAX_DELAY: Final = 30.0
START_SECONDS: Final = 60.0
"""The timeout of a child's first health check, which includes the time to import its modules."""
PIPE_SECONDS: Final = 1.0
"""How long the output of a child is read after its exit. Its subprocesses may keep a pipe open."""
MAX_LINE: Final = 1 << 20
"""The bytes of output after which a line is logged although it has not ended."""

# Symbolic links are resolved when the node starts, because a deployment may point them to another
# release. The interpreter itself stays a link, by which Python finds its virtual environment.
BIN_DIRECTORY: Final = os.path.realpath(os.path.dirname(sys.executable))
_INTERPRETER: Final = os.path.join(BIN_DIRECTORY, os.path.basename(sys.executable))
_REAL_PATHS: Final = {path: os.path.realpath(path) for path in sys.path if os.path.isabs(path)}


def adopt_socket(reactor: Any, end: socket.socket, protocol: Protocol) -> None:
    """Connect a protocol to a duplicate of one end of a socket pair, and close the original."""
    factory: Any = Factory()
    factory.noisy = False
    factory.buildProtocol = lambda _: protocol
    with end:
        end.setblocking(False)
        reactor.adoptStreamConnection(end.fileno(), socket.AF_UNIX, factory)


def restart_delay(previous: float) -> float:
    """Return the seconds until the next start, given the previous delay, or 0 if there was none."""
    return min(max(FIRST_DELAY, 2 * previous), MAX_DELAY)


def parse_log_line(line: str) -> tuple[Logger, LogLevel, dict[str, Any]] | None:
    """Parse a line of a child's JSON log; None if the line is something else.

    :return: the logger, the level and the fields of an event, whose message is ``log_message``.
    """
    try:
        record = json.loads(line)
        event = {
            "log_message": record["message"],
            "log_traceback": record.get("traceback"),
            "log_extra": record.get("extra"),
            "log_kind": record.get("kind"),
        }
        return Logger(record["logger"]), LogLevel.lookupByName(record["level"]), event
    except ValueError, KeyError, TypeError:
        return None


class ChildProcess(ProcessProtocol):
    """A supervised child. Its standard input carries its plan, and ends when the node exits.

    :ivar is_running: whether the process has been started, and has not ended.
    """

    transport: Any

    def __init__(self, reactor: Any, clock: IClock) -> None:
        self.is_running = False
        self._reactor = reactor
        self._clock = clock
        self._watchdog = Watchdog(clock, self._on_silence)
        self._partial_lines: dict[int, bytes] = {}
        self._timer: IDelayedCall | None = None
        self._stopped: Deferred[None] | None = None

    def _spawn(
        self,
        module: str,
        plan: object,
        channel: Protocol,
        files: Sequence[int | str],
        variables: Mapping[str, str] | None = None,
    ) -> None:
        """Start the process; raise OSError if that fails.

        :param files: the child's descriptors after ``CHANNEL``, as for ``spawnProcess``.
        :param variables: its environment; by default that of this process.
        """
        command = [_INTERPRETER, "-P", "-m", module]
        # The child must find the same modules and plugins as this process.
        paths = (_REAL_PATHS.get(path) or os.path.abspath(path) for path in sys.path)
        inherited = os.environ if variables is None else variables
        environment = {**inherited, "PYTHONPATH": os.pathsep.join(paths)}
        ours, theirs = socket.socketpair()
        with ours, theirs:
            descriptors = dict(enumerate(["w", "r", "r", theirs.fileno(), *files]))
            self._reactor.spawnProcess(self, command[0], command, environment, childFDs=descriptors)
            self.is_running = True
            adopt_socket(self._reactor, ours, channel)
        pickled = pickle.dumps(plan)
        self.transport.write(len(pickled).to_bytes(4, "big") + pickled)
        self._watchdog.expect(START_SECONDS)

    def stop(self, seconds: float) -> Deferred[None]:
        """Ask the process to exit, and kill it after some seconds; fires when it has ended."""
        if self._stopped is None:
            self._stopped = Deferred()
            cancel_timer(self._timer)
            self._watchdog.stop()
            if self.is_running:
                self._timer = self._clock.callLater(seconds, self._kill)
                self._ask_to_exit()
            else:
                self._stopped.callback(None)
        return self._stopped

    def _ask_to_exit(self) -> None:
        with contextlib.suppress(ProcessExitedAlready):
            self.transport.signalProcess("TERM")

    def _kill(self) -> None:
        with contextlib.suppress(ProcessExitedAlready):
            self.transport.signalProcess("KILL")

    @override
    def childDataReceived(self, childFD: int, data: bytes) -> None:
        lines = (self._partial_lines.pop(childFD, b"") + data).split(b"\n")
        if len(lines[-1]) < MAX_LINE:
            self._partial_lines[childFD] = lines.pop()
        for line in lines:
            self._on_line(childFD, line.decode(errors="replace"))

    @override
    def childConnectionLost(self, childFD: int) -> None:
        if self._partial_lines.get(childFD):
            self.childDataReceived(childFD, b"\n")

    @override
    def processExited(self, reason: Failure) -> None:
        for descriptor in self.transport.pipes:
            self._clock.callLater(PIPE_SECONDS, self.transport.closeChildFD, descriptor)

    @override
    def processEnded(self, reason: Failure) -> None:
        self.is_running = False
        self._watchdog.stop()
        cancel_timer(self._timer)
        stopped = self._stopped
        end: Any = reason.value
        how = f"on signal {end.signal}" if end.signal else f"with status {end.exitCode}"
        self._on_end(f"has exited {how}")
        if stopped is not None:
            stopped.callback(None)

    def _on_line(self, descriptor: int, line: str) -> None:
        """Log a line of the process's output."""
        raise NotImplementedError

    def _on_silence(self) -> None:
        """Handle a health check that has got no response in time."""
        raise NotImplementedError

    def _on_end(self, what: str) -> None:
        """Handle the end of the process, which ``what`` describes for the server log."""
        raise NotImplementedError
