"""Parses a JSON-RPC message into a call, using the table of methods.

``parse`` never raises: for an invalid message it returns a call whose ``error`` is set, with the
request id if that could be found.
"""

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from msgspec import MsgspecError, Raw, Struct, ValidationError, json

from nuntwist.core.protocol.calls.call import INVALID, Call
from nuntwist.core.protocol.classic import parser as classic
from nuntwist.core.protocol.classic.commands import ClassicCommand
from nuntwist.core.protocol.framing import is_text
from nuntwist.core.protocol.jsonrpc.methods import Method
from nuntwist.core.protocol.jsonrpc.parameters import Numbered, numbering_of
from nuntwist.core.protocol.jsonrpc.queries import MISSING
from nuntwist.errors import CommandError, Error, ErrorKind, shorten
from nuntwist.model.json_errors import cause_with_key, marked

MAX_ID: Final = 100
"""The maximum length of a request id, in bytes."""
MALFORMED: Final = (MsgspecError, ValueError, RecursionError)
"""The exceptions that the JSON decoder raises for invalid input."""
_REPLACED: Final = {
    "use-db": "login",
    "keys": "get",
    "watch": "watch",
    "unwatch": "unwatch",
    "unwatch-all": "unwatch",
}
"""Maps each classic command that the JSON-RPC method ``command`` refuses to the method that
replaces it."""
_FIRST_ID: Final = re.compile(rb'\{(?:"jsonrpc":"2.0",)?"id":([1-9][0-9]{0,15}),')


class _Message(Struct, gc=False):
    method: str
    params: Raw = Raw(b"{}")
    id: Raw = MISSING


class _Id(Struct):
    id: Raw = MISSING


_message = json.Decoder(_Message).decode


def parse(
    text: bytes,
    methods: Mapping[str, Method],
    commands: Mapping[bytes, ClassicCommand],
    refuse: Callable[[str], Call | None] | None = None,
) -> Call:
    """Parse a message.

    :param methods: all methods of the node, by name.
    :param commands: the classic commands that the method ``command`` may run; empty for a visitor.
    :param refuse: is given the name of the method. If it returns a call, that is the result, and
        the parameters are not decoded.
    """
    try:
        message = _message(text)
    except MALFORMED as error:
        return _malformed(text, error)
    number = bytes(message.id)
    if not _is_id(number):
        reason = f"an id is a number, or a string of up to {MAX_ID} bytes"
        return _refused("invalid_request", reason, b"null")
    if (method := methods.get(message.method)) is None:
        call = _refused("unknown_method", f"there is no such method: {message.method}")
    elif refuse is not None and (refused := refuse(message.method)) is not None:
        call = refused
    else:
        call = call_of(method, message.params, commands)
    call.id = number or None
    return call


def call_of(method: Method, params: bytes | Raw, commands: Mapping[bytes, ClassicCommand]) -> Call:
    """Build the call of a method from the JSON text of its parameters."""
    try:
        decoded = method.decode(params)
        return _classic(decoded.text, commands) if method.call is None else method.call(decoded)
    except CommandError as error:
        call = Call(INVALID, error=error.error)
    except MALFORMED as error:
        call = _refused("invalid_params", error)
    if "once" in method.params.__struct_fields__:
        # An invalid write with a sequence number (``once``) still goes to the primary. It must use
        # up that number, or the later writes of the session would be refused as out of order.
        with suppress(CommandError, *MALFORMED):
            call.numbering = numbering_of(json.decode(params, type=Numbered))
        call.operation = "write" if call.numbering else INVALID
    return call


def _is_id(text: bytes) -> bool:
    """Whether a JSON value can be the id of a request: a short string, a number or null."""
    return len(text) <= MAX_ID and text[:1] in b'"-0123456789n' and is_text(text)


def _refused(code: str, why: object, number: bytes | None = None) -> Call:
    error = Error(ErrorKind.INVALID, shorten(str(why).encode(), 200), code)
    return Call(INVALID, id=number, error=error)


def _malformed(text: bytes, error: Exception) -> Call:
    """Return the error for a message that is not a valid request, with its id if one can be
    found."""
    # Find the id with a regular expression, because the sender waits for a response with that id
    # even if the message cannot be parsed, as when it is nested too deeply.
    first = _FIRST_ID.match(text)
    number = b"null" if first is None else first[1]
    if not isinstance(error, ValidationError):
        return _parse_error(text, error, number)
    try:
        # The decoder has stopped at the first wrong type. Check the syntax of the whole message,
        # because JSON-RPC has a different error code for malformed JSON.
        json.decode(text, type=Raw)
    except MALFORMED as syntax:
        return _parse_error(text, syntax, number)
    return _refused("invalid_request", error, _id_in(text, number))


def _parse_error(text: bytes, error: Exception, number: bytes) -> Call:
    cause = cause_with_key(text, error)
    if cause is None:
        return _refused("parse_error", error, number)
    return _refused("parse_error", cause, _id_in(marked(text), number))


def _id_in(text: bytes, default: bytes) -> bytes:
    """Return the id of an invalid request; ``default`` if the message cannot be decoded."""
    number = default
    with suppress(*MALFORMED):
        number = bytes(json.decode(text, type=_Id).id)
    return number if number and _is_id(number) else b"null"


def _classic(text: str, commands: Mapping[bytes, ClassicCommand]) -> Call:
    if not commands:
        raise CommandError(b"visitors have no classic commands", ErrorKind.FORBIDDEN)
    if "\n" in text:
        raise CommandError(b"a command is one line")
    call = classic.parse(text.encode(), commands)
    if call.name in _REPLACED:
        raise CommandError(b"use the method " + _REPLACED[call.name].encode())
    if call.encode is not None:
        call.encode = _as_messages(call.encode)
    return call


def _as_messages(show: Callable[..., Any]) -> Callable[..., bytes]:
    def encode(*result: object) -> bytes:
        lines = [message.decode("utf-8", "replace").rstrip("\n") for message in show(*result)]
        return json.encode({"messages": lines} if lines else {})

    return encode
