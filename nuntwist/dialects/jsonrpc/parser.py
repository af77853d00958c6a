"""Parses a JSON-RPC message into a request, by the table of methods.

``parse`` raises only :class:`~nuntwist.errors.CommandError`. Errors of the form begin with a number
of JSON-RPC, those of the content with ``invalid:``; see :mod:`nuntwist.dialects.jsonrpc.encoding`.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Annotated, Any, Final, Literal, NamedTuple

from msgspec import Meta, MsgspecError, Raw, Struct, ValidationError, json

from nuntwist.dialects.classic import parser
from nuntwist.dialects.classic.commands import Argument, Command, Needs
from nuntwist.dialects.jsonrpc.encoding import LONGEST_ID, is_id
from nuntwist.errors import CommandError

MOST_OPERATIONS: Final = 1_000
"""Operations of a transaction."""
MOST_PATTERNS: Final = 1_000
"""Patterns of one request."""
EMPTY: Final = Raw()
Count = Annotated[int, Meta(ge=0, lt=2**53)]


class Operation(Struct, forbid_unknown_fields=True):
    """One change of a key.

    :ivar value: of ``set`` and ``merge``, as it was sent.
    :ivar by: what ``increment`` adds.
    :ivar if_version: the version that the key must have.
    :ivar if_exists: whether the key must have a value, or must not.
    :ivar ttl_ms: after how many milliseconds the key is removed.
    :ivar ephemeral: whether it is removed when the session ends.
    :ivar keep_ttl: whether ``set`` leaves these two as they are.
    :ivar renew: whether ``set`` only restores an ephemeral key of this session after a reconnect.
    """

    key: str
    op: Literal["set", "merge", "increment", "remove", "check"] = "set"
    value: Raw = EMPTY
    by: int = 1
    if_version: str | None = None
    if_exists: bool | None = None
    ttl_ms: int | None = None
    ephemeral: bool = False
    keep_ttl: bool = False
    renew: bool = False


class Single(Operation):
    """A write of one operation; the fields are those of :class:`Transaction`."""

    once: Count = 0
    answered: Count | None = None
    again: bool = False


class Transaction(Struct, forbid_unknown_fields=True):
    """Operations that are done together or not at all.

    :ivar once: the number of this write in its session; 0 for none.
    :ivar answered: the writes up to this number were answered.
    :ivar again: whether it was sent before, so it may have been done.
    """

    operations: list[Operation]
    once: Count = 0
    answered: Count | None = None
    again: bool = False


class Malformed(Struct):
    """A numbered write with wrong parameters. Its refusal takes its place in the order of writes.

    :ivar error: why it is refused.
    """

    once: Annotated[int, Meta(ge=1, lt=2**53)]
    answered: Count | None = None
    again: bool = False
    error: bytes = b""


class Get(Struct, forbid_unknown_fields=True):
    """Read a key, or the keys of a pattern in order."""

    key: str | None = None
    pattern: str | None = None
    limit: Annotated[int, Meta(ge=1)] = 1_000
    after: str = ""
    reverse: bool = False


class Watch(Struct, forbid_unknown_fields=True):
    """Watch patterns, or end such watches.

    :ivar since: the position up to which the client knows them.
    """

    patterns: Annotated[list[str], Meta(max_length=MOST_PATTERNS)]
    since: str = ""


class Publish(Struct, forbid_unknown_fields=True):
    """A message to those who watch a key now."""

    key: str
    value: Raw


class Login(Struct, forbid_unknown_fields=True):
    """Select a database.

    :ivar session: a secret name, by which the page goes on after a reconnect. Its hash is the
        public name of the page.
    """

    database: str
    token: str
    user: str = ""
    session: str = ""


class End(Struct, forbid_unknown_fields=True):
    """The session of an owner of ephemeral keys has ended; only nodes send it.

    :ivar index: the last one that the sender had applied then.
    """

    owner: str
    index: int


class _Text(Struct, forbid_unknown_fields=True):
    text: str


class _Message(Struct):
    method: str
    params: Raw = Raw(b"{}")
    id: Raw = EMPTY


_message = json.Decoder(_Message).decode


def _command(word: str, needs: Needs, **properties: Any) -> Command:
    return Command(f"json-{word}", (Argument("PARAMS", secret=True),), needs, "", **properties)


GET: Final = _command("get", Needs.DATABASE, right="r")
LIST: Final = _command("list", Needs.DATABASE, right="r", waits=True)
WATCH: Final = _command("watch", Needs.DATABASE, waits=True)
UNWATCH: Final = _command("unwatch", Needs.DATABASE)
LOGIN: Final = _command("login", Needs.NOTHING, waits=True)
WRITE: Final = _command("write", Needs.DATABASE, right="w", writes=True)
PUBLISH: Final = _command("publish", Needs.DATABASE, right="w", writes=True)
END: Final = _command("end", Needs.DATABASE, right="w", writes=True)
_REPLACED: Final = {
    **{"use-db": "login", "keys": "get", "watch": "watch", "rp": "command"},
    **{"unwatch": "unwatch", "unwatch-all": "unwatch"},
}
"""Classic commands that ``command`` does not run, with the method to use instead."""


class Method(NamedTuple):
    """One method of the dialect; ``make docs`` writes their table into the reference.

    :ivar command: None if the parameters contain it.
    :ivar takes: its main parameters, optional ones in brackets.
    :ivar gives: the members of its result.
    """

    command: Command | None
    params: type[Struct]
    takes: str
    gives: str
    help: str


# fmt: off
METHODS: Final = {
    "login": Method(
        LOGIN, Login, "database token [user] [session]",
        "resumed time user rights message_limit", "Selects a database, or renews the token.",
    ),
    "get": Method(
        GET, Get, "[key] [pattern] [limit] [after] [reverse]",
        "[value] [version] [entries] [more] [position]", "Reads a key, or the keys of a pattern.",
    ),
    "watch": Method(
        WATCH, Watch, "patterns [since]", "position reset",
        "Sends what the client lacks, then each change.",
    ),
    "unwatch": Method(UNWATCH, Watch, "patterns", "", "Ends watches."),
    "set": Method(WRITE, Single, "key value", "version", "Sets a key."),
    "merge": Method(WRITE, Single, "key value", "version", "Sets members of an object (RFC 7396)."),
    "increment": Method(WRITE, Single, "key [by]", "version value", "Adds to a whole number."),
    "remove": Method(WRITE, Single, "key", "version", "Removes a key."),
    "transaction": Method(
        WRITE, Transaction, "operations", "version values", "Does all operations or none.",
    ),
    "publish": Method(PUBLISH, Publish, "key value", "", "Sends a message to watchers of a key."),
    "command": Method(None, _Text, "text", "[messages]", "Runs a classic command."),
    "end": Method(END, End, "owner index", "", "Removes ephemeral keys of a session; for nodes."),
}
# fmt: on
_DECODERS: Final = {name: json.Decoder(one.params).decode for name, one in METHODS.items()}


def parse(text: bytes) -> parser.Request:
    """Parse a message. The only argument of the request is the struct of its parameters.

    :raise CommandError: it is invalid.
    """
    try:
        message = _message(text)
    except ValidationError as error:
        # The decoder stops at the first wrong type, and the text after that may be malformed.
        _check_syntax(text)
        raise _refused(-32600, error) from None
    except (MsgspecError, ValueError, RecursionError) as error:
        raise _refused(-32700, error) from None
    if not is_id(bytes(message.id)):
        raise _refused(-32600, f"an id is a number, or a string of up to {LONGEST_ID} bytes")
    name = message.method
    if name not in METHODS:
        raise _refused(-32601, f"there is no such method: {name}")
    try:
        params: Any = _DECODERS[name](message.params)
    except (MsgspecError, ValueError, RecursionError) as error:
        refusal = _refused(-32602, error)
        if METHODS[name].command is WRITE:
            with suppress(MsgspecError, ValueError, RecursionError):
                malformed: Any = json.decode(message.params, type=Malformed)
                malformed.error = refusal.message
                return parser.Request(WRITE, (malformed,))
        raise refusal from None
    command = METHODS[name].command
    if command is None:
        return _classic(params.text)
    if type(params) is Single:
        params.op = name  # type: ignore[assignment]  # these methods have the names of operations
    elif command is GET:
        if (params.key is None) == (params.pattern is None):
            raise _refused(-32602, "give either `key` or `pattern`")
        command = LIST if params.key is None else GET
    return parser.Request(command, (params,))


def _check_syntax(text: bytes) -> None:
    try:
        json.decode(text, type=Raw)
    except (MsgspecError, ValueError, RecursionError) as error:
        raise _refused(-32700, error) from None


def _refused(code: int, why: object) -> CommandError:
    return CommandError(b"%d %b" % (code, parser.shorten(str(why).encode(), 200)))


def _classic(text: str) -> parser.Request:
    if "\n" in text:
        raise CommandError(b"invalid: a command is one line")
    request = parser.parse(text.encode())
    if request.command.word in _REPLACED:
        raise CommandError(b"invalid: use the method " + _REPLACED[request.command.word].encode())
    return request


def operations_of(write: Single | Transaction | Malformed) -> list[Operation]:
    """The operations of a write."""
    if isinstance(write, Malformed):
        return []
    return write.operations if isinstance(write, Transaction) else [write]


def written_keys(text: bytes) -> set[bytes]:
    """The keys that a message asks to change."""
    try:
        request: Any = parse(text)
    except CommandError:
        return set()
    operations = operations_of(*request.arguments) if request.command is WRITE else []
    return {one.key.encode() for one in operations if one.op != "check"}
