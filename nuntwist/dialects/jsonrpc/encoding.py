"""Encodes the answers of a session as JSON-RPC.

Commands are answered in order, so requests wait in a queue, and each answer takes the id of the
first. The error texts are those of the classic language; ``_ERRORS`` gives each its stable kind.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from msgspec import MsgspecError, Raw, Struct, json

from nuntwist.dialects.classic.framing import Chunk, is_text
from nuntwist.dialects.classic.replies import Encoding, Reply
from nuntwist.sessions.session import Audience, Page, Session

LONGEST_ID: Final = 100
"""Bytes of the id of a request."""
_SPARE_IDS: Final = 64
"""Ids of sent answers that are dropped together."""

_ERRORS: Final[Sequence[tuple[bytes, int, str]]] = (
    (b"-32700", -32700, "invalid"),
    (b"-32600", -32600, "invalid"),
    (b"-32601", -32601, "invalid"),
    (b"-32602", -32602, "invalid"),
    (b"not_found:", 404, "not_found"),
    (b"conflict:", 409, "conflict"),
    (b"Invalid version!", 409, "conflict"),
    (b"An conflitct happend", 409, "conflict"),
    (b"$$conflitct unresolved", 409, "conflict"),
    (b"database already exists", 409, "conflict"),
    (b"unauthorized:", 401, "unauthorized"),
    (b"Invalid token", 401, "unauthorized"),
    (b"error no-db-selected", 401, "unauthorized"),
    (b"Not a valid database name", 404, "not_found"),
    (b"no such ", 404, "not_found"),
    (b"forbidden:", 403, "forbidden"),
    (b"permission denied", 403, "forbidden"),
    (b"Not auth", 403, "forbidden"),
    (b"To read security keys", 403, "forbidden"),
    (b"$$token key cannot", 403, "forbidden"),
    (b"$connections cannot", 403, "forbidden"),
    (b"conflict keys cannot", 403, "forbidden"),
    (b"the server alone writes", 403, "forbidden"),
    (b"too_large:", 413, "too_large"),
    (b"quota", 413, "too_large"),
    (b"key too long", 413, "too_large"),
    (b"name too long", 413, "too_large"),
    (b"permission list too long", 413, "too_large"),
    (b"value too long", 413, "too_large"),
    (b"command too long", 413, "too_large"),
    (b"too many watches", 413, "too_large"),
    (b"too many", 429, "rate_limited"),
    (b"outcome unknown", 504, "outcome_unknown"),
    (b"storage unavailable", 503, "unavailable"),
    (b"unavailable:", 503, "unavailable"),
    (b"interrupted:", 503, "unavailable"),
    (b"outcome_unknown:", 504, "outcome_unknown"),
    (b"this node has not caught up", 503, "unavailable"),
    (b"this node takes no part", 503, "unavailable"),
    (b"this node is no longer primary", 503, "unavailable"),
    (b"key is in conflict resolution", 503, "unavailable"),
    (b"no primary", 503, "unavailable"),
    (b"not primary", 503, "unavailable"),
    (b"internal error", 500, "internal"),
)
"""What an error text begins with, its code and its kind."""
_OWN: Final = (b"-32", b"invalid:", *(begin for begin, _, _ in _ERRORS if begin.endswith(b":")))
"""Words that only name the kind."""
_PASSING: Final = (
    *(b"outcome unknown", b"no primary", b"not primary", b"interrupted:"),
    b"unavailable: this node",
)
"""Errors that a failover causes, or a change of rights: the request should be sent again."""


class _Request(Struct):
    id: Raw = Raw()
    method: Raw = Raw()


_FIRST_ID: Final = re.compile(rb'\{(?:"jsonrpc":"2.0",)?"id":([1-9][0-9]{0,15}),')
_request = json.Decoder(_Request).decode


def is_id(text: bytes) -> bool:
    """Whether a JSON value can be the id of a request: a short string, a number or null."""
    return len(text) <= LONGEST_ID and text[:1] in b'"-0123456789n' and is_text(text)


def _id_of(text: bytes) -> bytes | None:
    """The id to answer a request with; None for a notification, which gets no answer."""
    try:
        request = _request(text)
    except (MsgspecError, ValueError, RecursionError):
        # A value may be too deep to parse, and its sender waits for the answer.
        first = _FIRST_ID.match(text)
        return b"null" if first is None else first[1]
    number = bytes(request.id)
    if not number and bytes(request.method)[:1] == b'"':
        return None
    return number if number and is_id(number) else b"null"


def error_of(reply: Reply) -> tuple[int, str, str]:
    """The code, the kind and the text of an error."""
    text = (reply.error or b"").strip()
    code, kind = next(
        ((code, kind) for begin, code, kind in _ERRORS if text.startswith(begin)), (400, "invalid")
    )
    if text.startswith(_OWN):
        text = text.partition(b" ")[2]
    elif text.startswith(b"Not a valid database name"):
        # The classic text speaks of the name.
        text = b"there is no such database"
    elif text.endswith(b"no-db-selected"):
        text = b"log in first"
    return code, kind, text.decode("utf-8", "replace").removeprefix("error ")


def _body(reply: Reply) -> bytes:
    """The ``result`` or ``error`` of an answer."""
    if reply.error is None:
        if not reply.messages:
            return b'"result":{}'
        if not reply.messages[0].endswith(b"\n"):
            return b'"result":' + reply.messages[0]
        lines = [message.decode("utf-8", "replace").rstrip("\n") for message in reply.messages]
        return b'"result":' + json.encode({"messages": lines})
    code, kind, text = error_of(reply)
    data: dict[str, object] = {"kind": kind}
    if reply.error.startswith(_PASSING):
        data["retry"] = True
    if reply.messages and not reply.messages[0].endswith(b"\n"):
        data |= json.decode(reply.messages[0], type=dict[str, Raw])
    return b'"error":' + json.encode({"code": code, "message": text, "data": data})


def notification(method: bytes, params: bytes) -> bytes:
    """A message that answers no request."""
    return b'{"jsonrpc":"2.0","method":"%b","params":%b}' % (method, params)


def line(message: bytes) -> bytes:
    """A message as it is sent over TCP."""
    return message + b"\n"


def ended(patterns: Sequence[str], reason: str) -> bytes:
    """The message that watches have ended."""
    return notification(b"ended", json.encode({"patterns": patterns, "reason": reason}))


def speak_json(client: Session, wrap: Callable[[bytes], bytes]) -> JsonEncoding:
    """Let a new session speak this dialect.

    :param wrap: puts a message into a frame or line of the transport.
    """
    client.encoding = encoding = JsonEncoding(wrap)
    client.page, client.audience = Page(b"", b""), Audience(wrap)
    return encoding


class JsonEncoding(Encoding):
    """The encoding of one session.

    :ivar wrap: puts a message into a frame or line of the transport.
    :ivar requests: those that are not answered yet.
    :ivar answered: the ids of the last answers, at least of those that wait for the log.
    """

    __slots__ = ("_trim_at", "answered", "requests", "wrap")

    def __init__(self, wrap: Callable[[bytes], bytes]) -> None:
        self.wrap = wrap
        self.requests: deque[bytes] = deque()
        self.answered: list[bytes | int | None] = []
        self._trim_at = _SPARE_IDS

    def expect(self, client: Session, texts: list[bytes]) -> Chunk:
        """Requests have come; gives them as the pipeline takes them."""
        if not (client.closed or client.ending):
            self.requests.extend(texts)
        if len(self.answered) > self._trim_at:
            unsent = client.answers + sum([count for _, _, count, _ in client.held])
            del self.answered[: len(self.answered) - unsent]
            self._trim_at = 2 * unsent + _SPARE_IDS
        return texts, False

    def reply(self, reply: Reply) -> bytes:
        number = _id_of(self.requests.popleft())
        self.answered.append(number)
        return self._answer(number, reply)

    def again(self, count: int, reply: Reply) -> bytes:
        """Answer the last requests differently, as their answers were never sent."""
        numbers = self.answered[len(self.answered) - count :]
        return b"".join([self._answer(number, reply) for number in numbers])

    def _answer(self, number: bytes | int | None, reply: Reply) -> bytes:
        if number is None:
            return b""
        text = b"%d" % number if isinstance(number, int) else number
        return self.wrap(b'{"jsonrpc":"2.0","id":%b,%b}' % (text, _body(reply)))

    def event(self, message: bytes) -> bytes:
        """Events of the classic language: of tokens, lost rights and conflicts."""
        word, _, rest = message.decode("utf-8", "replace").rstrip("\n").partition(" ")
        if word == "unwatched":
            return self.wrap(ended([one for one in rest.split(" ") if one], "rights"))
        if word == "cut-off":
            return self.wrap(ended(["*"], "no primary"))
        if word == "token-expired":
            return self.wrap(ended(["*"], "token expired"))
        return self.wrap(notification(b"event", json.encode({"event": word, "text": rest})))

    def farewell(self, reason: bytes) -> bytes:
        """The last message of a session that the node closes for a reason."""
        return self.wrap(ended(["*"], reason.decode()))
