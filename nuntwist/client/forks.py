"""Detaches a child process from the connections that it has inherited through ``fork``.

The child has a copy of each socket, but not the thread that serves it. That copy would keep the TCP
connection open after the death of the parent, and with it the parent's ephemeral keys. So the child
gives it up.

Parent and child share the state of a socket, and the registrations of an event loop in the kernel.
So ``shutdown``, or any call of a transport or a loop, could cut the parent off. A lock may be held
by a thread that the child lacks. The child therefore only replaces its descriptors by /dev/null.
Closing them would free their numbers, which the inherited objects could later close again.

Under gevent the thread is a greenlet, which does survive a fork. Its event loop would take the
wake-ups that are meant for the parent's, so the child replaces that descriptor too.
"""

import codecs
import os
import weakref
from typing import Protocol

from nuntwist.client.connection import ClientConnection


class _HasDescriptor(Protocol):
    def fileno(self) -> int:
        """Return the file descriptor; -1 once it is closed."""


# Each entry has the id of the process that has made it. A program's own fork handler may run before
# that of this module, and connect.
_connections: weakref.WeakKeyDictionary[ClientConnection, int] = weakref.WeakKeyDictionary()
_sockets: weakref.WeakKeyDictionary[_HasDescriptor, int] = weakref.WeakKeyDictionary()
_wake_ups: weakref.WeakKeyDictionary[_HasDescriptor, int] = weakref.WeakKeyDictionary()


def track_connection(connection: ClientConnection) -> None:
    """Let a connection report ``closed`` in the children that this process forks."""
    _connections[connection] = os.getpid()


def track_socket(socket: _HasDescriptor) -> None:
    """Let the children that this process forks give up their copies of a socket."""
    _sockets[socket] = os.getpid()


def track_wake_up(socket: _HasDescriptor) -> None:
    """Keep an event loop that runs on in a child from reading the socket that wakes it."""
    _wake_ups[socket] = os.getpid()


def _take_inherited[Item](items: weakref.WeakKeyDictionary[Item, int]) -> list[Item]:
    """Remove and return the items that another process has made."""
    alive = [item for reference in items.keyrefs() if (item := reference()) is not None]
    inherited = [item for item in alive if items[item] != os.getpid()]
    for item in inherited:
        del items[item]
    return inherited


def _detach_inherited() -> None:
    for connection in _take_inherited(_connections):
        connection.mark_inherited()
    for socket in _take_inherited(_sockets):
        _replace(socket, os.open(os.devnull, os.O_RDWR))
    for socket in _take_inherited(_wake_ups):
        # /dev/null is always readable, so the loop would spin. A pipe is silent while it is open.
        silent, _ = os.pipe()
        _replace(socket, silent)


def _replace(socket: _HasDescriptor, replacement: int) -> None:
    descriptor = socket.fileno()
    if descriptor >= 0:
        os.dup2(replacement, descriptor, inheritable=False)
    os.close(replacement)


# Host names need this codec, which Python imports at its first use. If another thread forked during
# that import, the codec would be broken in the child, also for its web framework.
codecs.lookup("idna")

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_detach_inherited)
