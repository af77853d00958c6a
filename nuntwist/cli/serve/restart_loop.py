"""Runs the node of ``nun-db serve``, forwards signals to it, and starts it again if it exits.

This file runs as a script and imports nothing of nuntwist, so that it needs only a few MiB. Its
arguments are the node's command, to which it appends ``first`` or ``again``. The node's standard
input is a socket: the node writes to it when it is ready, and exits when it is closed.
"""

import os
import signal
import socket
import sys

STOP_SECONDS = 120
"""How long the node may take to finish its jobs and write a snapshot before it is killed."""
PAUSE_SECONDS = 0.5
"""How long the children of a node that has exited get to notice that, and to release the port."""
STUCK_STATUS = 27
"""The exit status of a node in which a function could not be interrupted."""
_STOP_SIGNALS = {signal.SIGTERM, signal.SIGINT}
_SIGNALS = {*_STOP_SIGNALS, signal.SIGHUP, signal.SIGUSR1, signal.SIGCHLD, signal.SIGALRM}


def main(command: list[str]) -> int:
    """Run the node until it is stopped or fails to start, and return the exit status."""
    # Blocked signals stay pending until sigwait takes them, so none is lost between two nodes.
    signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
    for number in _SIGNALS:
        # macOS discards a signal that is ignored, as SIGCHLD is by default, even if it is blocked.
        signal.signal(number, lambda *_: None)
    attempt = "first"
    while True:
        ours, theirs = socket.socketpair()
        with ours, theirs:
            status, was_stopped = _wait(_spawn([*command, attempt], theirs))
            was_ready = _has_data(ours)
        if was_stopped:
            return 0 if status in (0, -signal.SIGTERM) else 1
        # A visitor can call a function before the node is ready, and must not end the server so.
        if not was_ready and status != STUCK_STATUS:
            print(f"The node did not start: it {_describe(status)}.", file=sys.stderr)
            return 1
        print(f"The node {_describe(status)}, and starts again.", file=sys.stderr)
        signal.setitimer(signal.ITIMER_REAL, PAUSE_SECONDS)
        if signal.sigwait({*_STOP_SIGNALS, signal.SIGALRM}) in _STOP_SIGNALS:
            return 0
        attempt = "again"


def _spawn(command: list[str], channel: socket.socket) -> int:
    pid = os.fork()
    if pid == 0:
        # Ctrl-C must not reach the node's children, which the node stops in order.
        os.setsid()
        os.dup2(channel.fileno(), 0)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        # These signals would end a node that has not installed its handlers yet.
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
        os.execv(command[0], command)
    return pid


def _wait(pid: int) -> tuple[int, bool]:
    """Forward signals until the node exits. Return its status, and whether it was told to stop."""
    was_stopped = False
    while True:
        number = signal.sigwait(_SIGNALS)
        if number in _STOP_SIGNALS and not was_stopped:
            was_stopped = True
            os.kill(pid, signal.SIGTERM)
            signal.alarm(STOP_SECONDS)
        elif number == signal.SIGALRM:
            os.kill(pid, signal.SIGKILL)
        elif number == signal.SIGHUP:
            os.kill(pid, signal.SIGHUP)
        has_exited, status = os.waitpid(pid, os.WNOHANG)
        if has_exited:
            return os.waitstatus_to_exitcode(status), was_stopped


def _has_data(channel: socket.socket) -> bool:
    try:
        return bool(channel.recv(1, socket.MSG_DONTWAIT))
    except BlockingIOError:
        return False


def _describe(status: int) -> str:
    if status >= 0:
        return f"has exited with status {status}"
    advice = " (check whether memory ran out)" if status == -signal.SIGKILL else ""
    return f"was killed by signal {-status}{advice}"


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
