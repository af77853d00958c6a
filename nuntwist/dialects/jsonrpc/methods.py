"""The table of methods: the parameters of each, the call that they make, and its result as JSON.

``make docs`` writes the table into the reference. The methods that write one key are not listed
here: each kind of write gets one by :func:`write_method`.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from dataclasses import dataclass, field
from typing import Annotated, Any, Final

from msgspec import Meta, Raw, Struct, json

from nuntwist.calls.call import Call
from nuntwist.calls.requests import Credentials, Numbering, Transaction, Write
from nuntwist.calls.results import Entries, Watching, Written
from nuntwist.database.json_values import encode_entry, key_of, members_of, pattern_of
from nuntwist.errors import CommandError, Error, ErrorKind
from nuntwist.values import Op

MOST_PATTERNS: Final = 1_000
"""Patterns of one request."""
MISSING: Final = Raw()
Count = Annotated[int, Meta(ge=0, lt=2**53)]


class Numbered(Struct):
    """The parameters that make a write run once; see :class:`Numbering`."""

    once: Count = 0
    answered: Count | None = None
    again: bool = False


class Change(Struct, forbid_unknown_fields=True):
    """One change of a key; :class:`Write` explains the fields."""

    key: str
    op: str = "set"
    value: Raw = MISSING
    by: Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)] = 1
    if_version: str | None = None
    if_exists: bool | None = None
    ttl_ms: Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)] | None = None
    ephemeral: bool = False
    keep_ttl: bool = False
    renew: bool = False

    def write(self, kind: str) -> Write:
        return Write(
            "json",
            kind,
            self.key.encode(),
            bytes(self.value) or None,
            self.by,
            self.if_version,
            self.if_exists,
            self.ttl_ms,
            self.ephemeral,
            self.keep_ttl,
            self.renew,
        )


class WriteParams(Change):
    """A write of one key."""

    once: Count = 0
    answered: Count | None = None
    again: bool = False


def numbering_of(params: Numbered | WriteParams) -> Numbering | None:
    """Return the numbering of a write; None if it has no number."""
    return Numbering(params.once, params.answered or 0, params.again) if params.once else None


class TransactionParams(Numbered, kw_only=True, forbid_unknown_fields=True):
    """Changes that are done together or not at all."""

    operations: list[Change]


class PluginParams(Numbered, kw_only=True, forbid_unknown_fields=True):
    """A command of a plugin."""

    key: str
    value: Raw = MISSING


class GetParams(Struct, forbid_unknown_fields=True):
    """Read a key, or the keys of a pattern in order."""

    key: str | None = None
    pattern: str | None = None
    limit: Annotated[int, Meta(ge=1)] = 1_000
    after: str = ""
    reverse: bool = False


class WatchParams(Struct, forbid_unknown_fields=True):
    """Watch patterns, or end such watches.

    :ivar since: the position up to which the client knows them.
    """

    patterns: Annotated[list[str], Meta(max_length=MOST_PATTERNS)]
    since: str = ""


class PublishParams(Struct, forbid_unknown_fields=True):
    """A message to those who watch a key now."""

    key: str
    value: Raw


class LoginParams(Struct, forbid_unknown_fields=True):
    """Select a database.

    :ivar session: a secret name, by which the client goes on after a reconnect.
    :ivar client: is ignored, because the public name of a client follows from ``session``.
    """

    database: str
    token: str
    user: str = ""
    session: str = ""
    client: str = ""


class CommandParams(Struct, forbid_unknown_fields=True):
    """A classic command."""

    text: str


@dataclass(slots=True)
class Method:
    """One method of the dialect.

    :ivar params: the struct of its parameters.
    :ivar call: makes the call from them, or raises CommandError; None for ``command``.
    :ivar takes: its main parameters, optional ones in brackets.
    :ivar gives: the members of its result.
    :ivar over_http: whether REST takes it, as ``POST /v1/db/DB/METHOD``.
    :ivar decode: parses the parameters.
    """

    params: type[Struct]
    call: Callable[[Any], Call] | None
    takes: str
    gives: str
    help: str
    over_http: bool = False
    decode: Callable[[bytes | Raw], Any] = field(init=False)

    def __post_init__(self) -> None:
        self.decode = json.Decoder(self.params).decode


def wrong_parameters(why: str) -> CommandError:
    """Return the error for parameters that a method does not take."""
    return CommandError(Error(ErrorKind.INVALID, why.encode(), "invalid_params"))


# -- results ---------------------------------------------------------------------------------------


def _entry(entry: Op | None, *_: object) -> bytes:
    return b"{}" if entry is None else b"{%b}" % members_of(entry)


def _entries(found: Entries, *_: object) -> bytes:
    entries, more = b",".join(map(encode_entry, found.entries)), json.encode(found.more)
    return b'{"entries":[%b],"more":%b,"position":"%b"}' % (entries, more, found.position)


def _watching(watching: Watching, *_: object) -> bytes:
    return b'{"position":"%b","reset":%b}' % (watching.position, json.encode(watching.reset))


def _written(written: Written, *_: object) -> bytes:
    value = b',"value":' + written.values[0].encode() if written.values else b""
    return b'{"version":%b%b}' % (json.encode(written.version), value)


def _all_written(written: Written, *_: object) -> bytes:
    values = ",".join(written.values).encode()
    return b'{"version":%b,"values":[%b]}' % (json.encode(written.version), values)


def _struct(result: Struct, *_: object) -> bytes:
    return json.encode(result)


# -- calls -----------------------------------------------------------------------------------------


def login(params: LoginParams) -> Call:
    """Make the call of a login."""
    database, token, user = params.database.encode(), params.token.encode(), params.user.encode()
    words = (database, user, token) if user else (database, token, b"")
    credentials = Credentials(database, token, user, params.session.encode())
    return Call("login", (credentials,), "json-login", _struct, words)


def get(params: GetParams) -> Call:
    """Make the call that reads a key or a pattern."""
    if params.key is not None and params.pattern is None:
        return Call("get", (key_of(params.key),), "json-get", _entry)
    if params.key is not None or params.pattern is None:
        raise wrong_parameters("give either `key` or `pattern`")
    arguments = pattern_of(params.pattern), params.limit, params.after.encode(), params.reverse
    return Call("list_entries", arguments, "json-list", _entries)


def watch(params: WatchParams) -> Call:
    """Make the call that watches patterns."""
    patterns = [pattern_of(text) for text in params.patterns]
    return Call("watch_patterns", (patterns, params.since), "json-watch", _watching)


def _unwatch(params: WatchParams) -> Call:
    return Call("unwatch", tuple(map(pattern_of, params.patterns)), "json-unwatch")


def _publish(params: PublishParams) -> Call:
    return Call("publish", (params.key.encode(), bytes(params.value)), "json-publish")


def write_call(write: Write, numbering: Numbering | None = None) -> Call:
    """Make the call of one write."""
    return Call("write", (write,), "json-write", _written, numbering=numbering)


def write_method(kind: str, takes: str, gives: str, help: str) -> Method:
    """Make the method of a kind of write."""

    def call(params: WriteParams) -> Call:
        return write_call(params.write(kind), numbering_of(params))

    return Method(WriteParams, call, takes, gives, help, over_http=True)


def transaction_method(kinds: Container[str]) -> Method:
    """Make the method ``transaction``.

    :param kinds: the names of all kinds of writes.
    """

    def call(params: TransactionParams) -> Call:
        for one in params.operations:
            if one.op not in kinds:
                raise wrong_parameters(f"there is no such `op`: {one.op:.50}")
        writes = Transaction([one.write(one.op) for one in params.operations])
        numbering = numbering_of(params)
        return Call("transaction", (writes,), "json-write", _all_written, numbering=numbering)

    help = "Does all operations or none."
    return Method(TransactionParams, call, "operations", "version values", help, over_http=True)


def plugin_method(name: str, plain: str, numbered: str, help: str) -> Method:
    """Make the method of a plugin's command.

    :param plain: the operation for a call without a number.
    :param numbered: the one for a call with a number. It runs on the primary even if it only reads,
        because the next write of the session waits for that number.
    """

    def call(params: PluginParams) -> Call:
        arguments = key_of(params.key), bytes(params.value) or None, b"json"
        numbering = numbering_of(params)
        operation = numbered if numbering else plain
        return Call(operation, arguments, f"json-{name}", _written, numbering=numbering)

    return Method(PluginParams, call, "key [value]", "version [value]", help, over_http=True)


# fmt: off
METHODS: Final = {
    "login": Method(
        LoginParams, login, "database token [user] [session]",
        "resumed time user rights message_limit", "Selects a database, or renews the token.",
    ),
    "get": Method(
        GetParams, get, "[key] [pattern] [limit] [after] [reverse]",
        "[value] [version] [entries] [more] [position]", "Reads a key, or the keys of a pattern.",
    ),
    "watch": Method(
        WatchParams, watch, "patterns [since]", "position reset",
        "Sends what the client lacks, then each change.",
    ),
    "unwatch": Method(WatchParams, _unwatch, "patterns", "", "Ends watches."),
    "publish": Method(
        PublishParams, _publish, "key value", "", "Sends a message to watchers of a key.",
        over_http=True,
    ),
    "command": Method(CommandParams, None, "text", "[messages]", "Runs a classic command."),
}
# fmt: on
