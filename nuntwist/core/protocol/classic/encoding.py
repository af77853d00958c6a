"""Encodes responses and events in the classic dialect, for each transport.

The response to a command is zero or more messages, then a closing line (``ok`` or ``error``). An
:class:`ClassicEncoding` encodes them for a transport: as lines (TCP), as one text frame each
(WebSocket), or with marker bytes between them (HTTP, whose response has only the first message of
each command). Encodings are stateless, so an event is encoded once for all watchers with the same
encoding.
"""

from collections import deque
from collections.abc import Sequence
from typing import Any, Final, override

from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.protocol.calls.results import (
    ConflictOpened,
    Notice,
    RightsChanged,
    TokenExpired,
    TokenExpiring,
)
from nuntwist.core.protocol.classic.fixed_texts import PERMISSION_DENIED
from nuntwist.core.protocol.framing import AT_ONCE, frame, frame_head
from nuntwist.errors import Error

_ERRORS: Final[dict[str, tuple[Sequence[bytes], bytes]]] = {
    "no_database": ((b"error no-db-selected\n",), b"error no-db-selected\n"),
    "denied": ((PERMISSION_DENIED,), PERMISSION_DENIED),
    "secure_key": ((), b"To read security keys you must auth as an admin!"),
    "unknown_database": ((), b"Not a valid database name"),
}
"""The responses that must equal NunDB's byte for byte, by error code. Each is a pair of the
messages that come first, and the text of the final ``error`` line."""


class ClassicEncoding:
    """How messages, closing lines and events are encoded for one kind of transport.

    This base class is the encoding for TCP, which sends each message unchanged.
    """

    __slots__ = ()
    ok = b"ok \n"

    def response(self, call: Call, result: Any) -> bytes:
        """Encode the result of a call, or its error."""
        if isinstance(result, Error):
            return self._error(result)
        if call.encode is None:
            return self.ok
        return self._lay_out(call.encode(result, *call.arguments), None)

    def again(self, errors: Sequence[Error]) -> bytes:
        """Encode errors that replace the unsent responses to the last ``len(errors)`` calls."""
        return b"".join(map(self._error, errors))

    def _error(self, error: Error) -> bytes:
        return self._lay_out(*_ERRORS.get(error.code, ((), error.message)))

    def notice(self, notice: Notice) -> bytes:
        """Encode a notice, which is a message that the node sends without a request."""
        match notice:
            case RightsChanged(patterns):
                return self._event(b"unwatched %b\n" % b" ".join(patterns))
            case TokenExpiring(seconds):
                return self._event(b"token-expiring %d\n" % seconds)
            case TokenExpired(database):
                return self._event(b"token-expired %b\n" % database)
            case ConflictOpened(stored):
                return self._event(stored)
        return b""

    def message_head(self, length: int) -> bytes:
        """Return the header that precedes a message of ``length`` bytes."""
        return b""

    def changed(self, key: bytes, value: bytes, version: int) -> bytes:
        return b"changed %b %b\nchanged-version %b %d %b\n" % (key, value, key, version, value)

    def removed(self, key: bytes) -> bytes:
        return self._event(b"removed %b\n" % key)

    def _lay_out(self, messages: Sequence[bytes], error: bytes | None) -> bytes:
        return b"".join([*messages, self.ok if error is None else b"error %b \n" % error])

    def _event(self, message: bytes) -> bytes:
        return message


class FrameEncoding(ClassicEncoding):
    """The encoding for WebSocket, which sends each message, and the final ``ok`` or ``error`` line,
    as its own text frame."""

    ok = frame(b"ok \n")
    message_head = staticmethod(frame_head)
    _event = staticmethod(frame)

    @override
    def _lay_out(self, messages: Sequence[bytes], error: bytes | None) -> bytes:
        closing = self.ok if error is None else frame(b"error %b \n" % error)
        return b"".join([*map(frame, messages), closing])

    @override
    def changed(self, key: bytes, value: bytes, version: int) -> bytes:
        return frame(b"changed %b %b\n" % (key, value)) + frame(
            b"changed-version %b %d %b\n" % (key, version, value)
        )


_MARK, _END = b"\xfe", b"\xff"
"""The marker bytes of the HTTP encoding: ``_MARK`` precedes each message, and ``_END`` ends each
command's output. Neither byte can occur in UTF-8 text."""
_EVENT = _MARK + b"v"
_MESSAGE = _MARK + b"m"
_ERROR = _MARK + b"e"


class MarkedEncoding(ClassicEncoding):
    """The encoding for HTTP. It separates the output with marker bytes, from which
    :class:`ResponseBody` builds the response.

    Notices are dropped: an HTTP response shows only events that its own writes have caused.
    """

    ok = _END

    @override
    def message_head(self, length: int) -> bytes:
        return _MESSAGE

    @override
    def _lay_out(self, messages: Sequence[bytes], error: bytes | None) -> bytes:
        closing = self.ok if error is None else _ERROR + error + _END
        return b"".join([*(_MESSAGE + message for message in messages), closing])

    @override
    def _event(self, message: bytes) -> bytes:
        return b""

    @override
    def changed(self, key: bytes, value: bytes, version: int) -> bytes:
        return _EVENT + b"changed %b %b\n" % (key, value)

    @override
    def removed(self, key: bytes) -> bytes:
        return _EVENT + b"removed %b\n" % key


class ResponseBody:
    """Builds the body of the HTTP response to classic commands, in steps of limited size. The body
    has one result for each command, separated by ``;``. A result is the command's first message;
    failing that, its error; failing that, the word ``empty``.

    If the request watches a key and then writes it, the event is shown instead of ``empty``. Events
    about other keys, which can arrive while a command waits, are ignored.

    :ivar commands: the commands whose results are not in the body yet, in order. The caller adds
        each command before it runs.
    """

    def __init__(self) -> None:
        self.commands: deque[bytes] = deque()
        self._output: deque[bytes] = deque()
        # The pieces of a message whose end has not been read yet.
        self._incomplete: list[bytes] = []
        # The first message, the first error and the first event in the output of the next command,
        # keyed by the letter that marks each kind.
        self._found: dict[bytes, bytes] = {}
        self._slices: list[bytes] = []

    @property
    def has_work(self) -> bool:
        """Whether :meth:`build_slice` has output to read."""
        return bool(self._output and self.commands)

    def add_output(self, output: bytes) -> None:
        """Queue output of the session, in the encoding ``MARKED``. The output may end in the middle
        of a message."""
        self._output.extend(output[at : at + AT_ONCE] for at in range(0, len(output), AT_ONCE))

    def build_slice(self) -> None:
        """Turn up to ``AT_ONCE`` bytes of the queued output into the results of commands."""
        piece = self._output.popleft()
        end = max(piece.rfind(_MARK), piece.rfind(_END) + 1)
        if not end and not piece.startswith(_MARK):
            self._incomplete.append(piece)
            return
        *answered, begun = b"".join([*self._incomplete, piece[:end]]).split(_END)
        self._incomplete = [piece[end:]]
        responses = []
        for output in answered:
            self._read(output)
            found = self._found
            responses.append(found.get(b"m") or found.get(b"e") or found.get(b"v") or b"empty")
            found.clear()
            self.commands.popleft()
        if responses:
            self._slices.append(b";".join(responses))
        self._read(begun)

    def _read(self, output: bytes) -> None:
        for marked in output.split(_MARK)[1:]:
            kind = marked[:1]
            text = marked[1:]
            if kind != b"v" or self._is_about_next_command(text):
                self._found.setdefault(kind, text)

    def _is_about_next_command(self, event: bytes) -> bool:
        if not self.commands:
            return False
        return event[:-1].split(b" ", 2)[1:2] == self.commands[0].split(b" ", 2)[1:2]

    def text(self, *more: bytes) -> bytes:
        """Return the results that have been built, followed by the results in ``more``."""
        return b";".join([*self._slices, *more])


LINES = ClassicEncoding()
FRAMES = FrameEncoding()
MARKED = MarkedEncoding()
