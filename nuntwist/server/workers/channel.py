"""Calls between the main process and one of its workers, over a socket pair.

Messages are pickled. That is safe here, because no other process can reach the socket.
"""

import pickle
from collections.abc import Callable, Mapping
from itertools import count
from typing import Any, Final, override

from twisted.internet.defer import Deferred, fail, maybeDeferred
from twisted.internet.protocol import connectionDone
from twisted.protocols.basic import Int32StringReceiver
from twisted.python.failure import Failure

from nuntwist.core.pipeline.dispatch import error_of
from nuntwist.errors import CommandError, Error, ErrorKind

MAX_WAITING: Final = 256
"""The maximum number of pending calls in one direction."""
NO_RESPONSE: Final = Error(ErrorKind.UNAVAILABLE, b"another process of this node does not answer")


class Channel(Int32StringReceiver):
    """One end of the socket pair.

    :param handlers: the functions that the other end may call, by name. Each may return a Deferred.
    :ivar is_silent: whether the other end is known not to respond, so that calls fail at once.
    """

    MAX_LENGTH = (1 << 32) - 1

    def __init__(self, handlers: Mapping[str, Callable[..., Any]]) -> None:
        self._handlers = handlers
        self._numbers = count()
        self.is_silent = False
        self._waiting: dict[int, Deferred[Any]] = {}

    def call(self, name: str, *arguments: object) -> Deferred[Any]:
        """Call a function of the other end.

        :return: fires with its result; fails with CommandError if it has failed, or cannot respond.
        """
        if not self.connected or self.is_silent or len(self._waiting) >= MAX_WAITING:
            return fail(CommandError(NO_RESPONSE))
        number = next(self._numbers)
        # A cancelled call still counts towards MAX_WAITING, which bounds the calls that are sent
        # to a hung process.
        response = self._waiting[number] = Deferred[Any]()
        self._send(number, name, arguments)
        return response

    def _send(self, number: int, name: str | None, content: object) -> None:
        self.sendString(pickle.dumps((number, name, content)))

    @override
    def stringReceived(self, string: bytes) -> None:
        number, name, content = pickle.loads(string)
        if name is not None:
            outcome = maybeDeferred(self._handlers[name], *content).addErrback(error_of)
            outcome.addCallback(lambda result: self._send(number, None, result))
        elif (response := self._waiting.pop(number, None)) is None or response.called:
            return
        elif isinstance(content, Error):
            response.errback(CommandError(content))
        else:
            response.callback(content)

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.connected = False
        self.give_up(NO_RESPONSE)

    def give_up(self, error: Error) -> None:
        """Fail the pending calls; responses that arrive later are ignored."""
        waiting, self._waiting = self._waiting, {}
        for response in waiting.values():
            if not response.called:
                response.errback(CommandError(error))
