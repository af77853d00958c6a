"""Encodes the responses and the notifications of a session as JSON-RPC."""

from collections.abc import Callable, Sequence
from typing import Any, Final

from msgspec import json

from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.protocol.calls.results import (
    ConflictOpened,
    Disowned,
    NamedEvent,
    Notice,
    Paused,
    RenewalNeeded,
    Resumed,
    RightsChanged,
    TokenExpired,
    TokenExpiring,
    WatchForbidden,
    WatchGranted,
)
from nuntwist.core.protocol.compression import deflated_frame, shared_frame
from nuntwist.core.protocol.framing import frame, line
from nuntwist.errors import Error
from nuntwist.model.json_values import fields_of

_SPARE_IDS: Final = 64
"""The number of request ids that may accumulate after their responses were sent. They are then
dropped together, which is cheaper than dropping each one."""
_CODES: Final = {
    "parse_error": -32700,
    "invalid_request": -32600,
    "unknown_method": -32601,
    "invalid_params": -32602,
}
"""The error codes that JSON-RPC defines. All other errors use their HTTP status as the code."""

type Notify = Callable[[bytes, bytes, bytes], bytes]
"""Encodes a notification for a transport, given the method, the resume token (may be empty), and
the other fields of ``params`` as JSON text. Sessions with the same function can share the
result."""


def error_fields(error: Error) -> bytes:
    """Return the details of an error, without its message, as fields of a JSON object."""
    parts = [b'"kind":"%b"' % error.kind.value.encode()]
    if error.retry:
        parts.append(b'"retry":true')
    if error.index is not None:
        parts.append(b'"index":%d' % error.index)
    if error.current is not None:
        parts.append(fields_of(error.current))
    if error.details:
        parts.append(json.encode(error.details)[1:-1])
    if error.data:
        parts.append(error.data[1:-1].encode())
    return b",".join(parts)


def error_object(error: Error) -> bytes:
    """Return an error as the JSON object that JSON-RPC defines."""
    code = _CODES.get(error.code, error.kind.status)
    message = json.encode(error.text)
    return b'{"code":%d,"message":%b,"data":{%b}}' % (code, message, error_fields(error))


def result_of(call: Call, result: Any) -> bytes:
    """Return the result of a call as JSON."""
    return b"{}" if call.encode is None else call.encode(result, *call.arguments)


def ended(patterns: Sequence[bytes], reason: bytes) -> tuple[bytes, bytes, bytes]:
    """Return the :data:`Notify` arguments for the notification that watches have ended."""
    texts = [pattern.decode("utf-8", "replace") for pattern in patterns]
    return b"ended", b"", json.encode({"patterns": texts, "reason": reason.decode()})[1:-1]


def notification_of(notice: Notice) -> tuple[bytes, bytes, bytes]:
    """Return the :data:`Notify` arguments for a notice."""
    match notice:
        case RightsChanged(patterns):
            return ended(patterns, b"rights")
        case WatchForbidden(name, refusal):
            method, position, fields = ended([name], b"rights")
            return method, position, b'%b,"error":%b' % (fields, error_object(refusal))
        case WatchGranted():
            event = "granted"
            text = ""
        case TokenExpired():
            return ended([b"*"], b"token expired")
        case TokenExpiring(seconds):
            event = "token-expiring"
            text = str(seconds)
        case Paused(seconds):
            event = "paused"
            text = str(seconds)
        case Resumed():
            event = "resumed"
            text = ""
        case Disowned(key):
            event = "disowned"
            text = key.decode("utf-8", "replace")
        case RenewalNeeded():
            event = "renew"
            text = ""
        case ConflictOpened(stored):
            event, _, text = stored.decode("utf-8", "replace").rstrip("\n").partition(" ")
        case NamedEvent(event, text):
            pass
        case _:
            return ended([b"*"], b"no primary")
    return b"event", b"", json.encode({"event": event, "text": text})[1:-1]


def _notifier(wrap: Callable[[bytes], bytes]) -> Notify:
    def notify(method: bytes, position: bytes, fields: bytes) -> bytes:
        known = b'"position":"%b",' % position if position else b""
        return wrap(b'{"jsonrpc":"2.0","method":"%b","params":{%b%b}}' % (method, known, fields))

    return notify


def _notify_deflated(method: bytes, position: bytes, fields: bytes) -> bytes:
    # The resume token (`position`) differs between sessions with different rights, and changes over
    # time. So only the other fields are compressed once for all receivers.
    known = b'"position":"%b",' % position if position else b""
    return shared_frame(
        b'{"jsonrpc":"2.0","method":"%b","params":{%b' % (method, known), fields + b"}}"
    )


_NOTIFIERS: Final[dict[object, Notify]] = {
    line: _notifier(line),
    frame: _notifier(frame),
    deflated_frame: _notify_deflated,
}


class JsonEncoding:
    """Encodes the responses and the notifications of one session as JSON-RPC.

    :param wrap: frames a message for the transport: ``line`` for TCP, ``frame`` or
        ``deflated_frame`` for WebSocket.
    :ivar answered: the request ids of the latest responses, including all that are not sent yet.
        They are needed if those responses must be replaced by errors.
    """

    __slots__ = ("_wrap_plain", "answered", "notify", "trim_at", "wrap")

    def __init__(self, wrap: Callable[[bytes], bytes]) -> None:
        self.wrap = wrap
        self.notify = _NOTIFIERS[wrap]
        self._wrap_plain = frame if wrap is deflated_frame else wrap
        self.answered: list[bytes | int | None] = []
        self.trim_at = _SPARE_IDS

    def trim(self, unsent: int) -> None:
        """Forget the ids of all responses but the last ``unsent`` ones."""
        del self.answered[: len(self.answered) - unsent]
        self.trim_at = 2 * unsent + _SPARE_IDS

    def response(self, call: Call, result: Any) -> bytes:
        """Encode the result of a call, or its error."""
        self.answered.append(call.id)
        if isinstance(result, Error):
            return self._error(call.id, result)
        if call.id is None:
            return b""
        text = b'{"jsonrpc":"2.0","id":%b,"result":%b}' % (call.id, result_of(call, result))
        # The response to a login may have a token beside names that an attacker has chosen. If it
        # were compressed, its size would reveal how much of the token the attacker has guessed.
        return self._wrap_plain(text) if call.operation == "login" else self.wrap(text)

    def again(self, errors: Sequence[Error]) -> bytes:
        """Encode errors that replace the unsent responses to the last ``len(errors)`` calls."""
        numbers = self.answered[len(self.answered) - len(errors) :]
        return b"".join(map(self._error, numbers, errors, strict=False))

    def _error(self, number: bytes | int | None, error: Error) -> bytes:
        if number is None:
            return b""
        text = b"%d" % number if isinstance(number, int) else number
        body = error_object(error)
        # Errors are never compressed. The error for a write that was forwarded to the primary may
        # contain a large value, and the CPU time for compressing it would be charged to no client.
        return self._wrap_plain(b'{"jsonrpc":"2.0","id":%b,"error":%b}' % (text, body))

    def notice(self, notice: Notice) -> bytes:
        """Encode a notice (a message that the node sends without a request) as a JSON-RPC
        notification."""
        return self.notify(*notification_of(notice))

    def farewell(self, reason: bytes) -> bytes:
        """Encode the final notification, which tells the client why the node closes its session."""
        return self.notify(*ended([b"*"], reason))
