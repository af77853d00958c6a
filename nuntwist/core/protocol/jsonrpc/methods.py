"""The table of methods: for each, its parameters, the call that it makes, and its JSON result.

``make docs`` writes the table into the reference. The methods that write one key are not listed
here: each kind of write gets one by :func:`write_method`.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from msgspec import Raw, Struct, json, structs

from nuntwist.base.log_entry import LogEntry
from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.protocol.calls.requests import (
    MAX_WRITES,
    Credentials,
    Numbering,
    Question,
    SessionFilter,
    Transaction,
    Visitor,
    Write,
)
from nuntwist.core.protocol.calls.results import Counted, QueryEntries, Written
from nuntwist.core.protocol.jsonrpc.parameters import (
    CallParams,
    CancelParams,
    CheckValuesParams,
    CommandParams,
    DisconnectParams,
    FiguresParams,
    GetParams,
    JobParams,
    JobsParams,
    KeyParams,
    LinkParams,
    LoginParams,
    NoParams,
    Numbered,
    PluginParams,
    PublishParams,
    QuestionParams,
    RemoveParams,
    RulesParams,
    ScheduleParams,
    SessionsParams,
    TicketParams,
    TransactionParams,
    UploadParams,
    WriteParams,
    numbering_of,
)
from nuntwist.core.protocol.jsonrpc.queries import cursor_of, query_of, query_with
from nuntwist.core.protocol.jsonrpc.query_functions import FunctionParams, read_call
from nuntwist.core.protocol.jsonrpc.watches import WatchParams, unwatch, watch
from nuntwist.errors import wrong_parameters
from nuntwist.model.json_values import encode_entry, fields_of, key_of, query_pattern_of
from nuntwist.model.queries.query import IndexQuery


@dataclass(slots=True)
class Method:
    """One method of the dialect.

    :ivar params: the struct of its parameters.
    :ivar call: builds the call from the parameters, or raises CommandError; None for the method
        ``command``, which the classic parser handles.
    :ivar takes: its main parameters, optional ones in brackets, for the reference.
    :ivar gives: the fields of its result, in the same notation.
    :ivar over_http: whether REST offers it, as ``POST /v1/db/DB/METHOD``.
    :ivar unused: the fields of ``params`` that it refuses.
    :ivar decode: parses the parameters.
    """

    params: type[Struct]
    call: Callable[[Any], Call] | None
    takes: str
    gives: str
    help: str
    over_http: bool = False
    unused: Sequence[str] = ()
    decode: Callable[[bytes | Raw], Any] = field(init=False)

    def __post_init__(self) -> None:
        self.decode = json.Decoder(self.params).decode


# -- results ---------------------------------------------------------------------------------------


def _entry(entry: LogEntry | None, *_: object) -> bytes:
    return b"{}" if entry is None else b"{%b}" % fields_of(entry)


def _respond(found: QueryEntries | Counted, query: IndexQuery) -> bytes:
    if isinstance(found, Counted):
        return b'{"count":%d,"position":"%b"}' % found
    fields: dict[str, object] = {"more": found.last is not None}
    if found.last is not None:
        fields["next"] = cursor_of(query, found.last)
    if query.shallow:
        fields["prefixes"] = [{"prefix": cursor_of(query, p), "count": n} for p, n in found.levels]
    entries = b",".join(map(encode_entry, found.entries))
    rest = json.encode(fields)[1:-1]
    return b'{"entries":[%b],%b,"position":"%b"}' % (entries, rest, found.position)


def _removed(written: Written, *_: object) -> bytes:
    count, more = (value.encode() for value in written.values)
    return b'{"version":%b,"removed":%b,"more":%b}' % (json.encode(written.version), count, more)


def _renewed(written: Written, *_: object) -> bytes:
    return b'{"more":%b}' % written.values[0].encode()


def _written(written: Written, *_: object) -> bytes:
    value = b',"value":' + written.values[0].encode() if written.values else b""
    return b'{"version":%b%b}' % (json.encode(written.version), value)


def _returned(written: Written, *_: object) -> bytes:
    # The version is left out, because it would reveal writes to keys that the caller may not read.
    return b'{"value":%b}' % (written.values[0].encode() if written.values else b"null")


def _ticket(written: Written, *_: object) -> bytes:
    return written.values[0].encode()


def _function_errors(written: Written, *_: object) -> bytes:
    return b'{"errors":%b}' % written.values[0].encode()


def _all_written(written: Written, *_: object) -> bytes:
    values = ",".join(written.values).encode()
    return b'{"version":%b,"values":[%b]}' % (json.encode(written.version), values)


def _struct(result: Struct, *_: object) -> bytes:
    return json.encode(result)


# -- calls -----------------------------------------------------------------------------------------


def login(
    params: LoginParams,
    may_be_new: bool = True,
    is_optional: bool = False,
    visitor: Visitor | None = None,
) -> Call:
    """Build the call of a login. :class:`Credentials` explains the flags."""
    database = params.database.encode()
    token = params.token.encode()
    user = params.user.encode()
    words = (database, user, token) if user else (database, token, b"")
    can_pause = params.client == "pause"
    credentials = Credentials(
        database, token, user, params.session.encode(), may_be_new, is_optional, visitor, can_pause
    )
    return Call("login", (credentials,), "json-login", _struct, words)


def get(params: GetParams) -> Call:
    """Build the call that reads a key, or runs a query."""
    if (params.key is None) == (params.pattern is None):
        raise wrong_parameters("give either `key` or `pattern`")
    if params.key is None:
        return Call("query", (query_of(params),), "json-list", _respond)
    if params != GetParams(key=params.key):
        given = (
            field
            for field in structs.fields(params)
            if getattr(params, field.name) != field.default
        )
        raise wrong_parameters(f"`{next(given).encode_name}` needs `pattern`, not `key`")
    return Call("get_json", (key_of(params.key),), "json-get", _entry)


def _lifetime(params: KeyParams) -> Call:
    return Call("lifetime", (key_of(params.key),), "json-get", _struct)


def remove_matching(pattern: str, numbering: Numbering | None = None) -> Call:
    """Build the call that removes the keys that match a pattern."""
    arguments = (query_pattern_of(pattern),)
    return Call("remove_matching", arguments, "json-write", _removed, numbering=numbering)


def _publish(params: PublishParams) -> Call:
    return Call("publish", (params.key.encode(), bytes(params.value)), "json-publish")


def _call(params: CallParams) -> Call:
    arguments = (params.name.encode(), bytes(params.args))
    return Call("call", arguments, "json-call", _returned, numbering=numbering_of(params))


def _schedule_job(params: ScheduleParams) -> Call:
    key = None if params.key is None else params.key.encode()
    arguments = *_call(params).arguments, round(params.after * 1000), key
    return Call("schedule_job", arguments, "json-call", _returned, numbering=numbering_of(params))


def _cancel_job(params: CancelParams) -> Call:
    arguments = (params.key.encode(),)
    return Call("cancel_job", arguments, "json-call", _returned, numbering=numbering_of(params))


def _upload(params: UploadParams) -> Call:
    file = params.size, params.type.encode(), params.name.encode()
    arguments = params.key.encode(), *file, bytes(params.value)
    return Call("upload", arguments, "json-file", _ticket, numbering=numbering_of(params))


def _cancel_upload(params: TicketParams) -> Call:
    return Call("cancel_upload", (params.url.encode(),), "json-file")


def _file_url(params: KeyParams) -> Call:
    return Call("file_url", (key_of(params.key),), "json-file", _struct)


def _set_rules(params: RulesParams) -> Call:
    if params.text is None:
        return Call("remove_rules", (), "json-rules")
    return Call("set_rules", (params.text.encode(),), "json-rules")


def _check_values(params: CheckValuesParams) -> Call:
    text = None if params.text is None else params.text.encode()
    return Call("check_values", (text,), "json-rules", _struct)


def _check_access(params: QuestionParams) -> Call:
    user = params.user and params.user.encode()
    roles = tuple(map(str.encode, params.roles))
    key = query_pattern_of(params.key) if params.action == "list" else key_of(params.key)
    value = bytes(params.value) or None
    query = query_with(params.key, value) if value and params.action == "list" else None
    question = Question(
        user=user or None,
        roles=roles,
        action=params.action,
        key=key,
        value=value,
        query=query,
        claims=params.claims,
    )
    return Call("check_access", (question,), "json-rules", _struct)


def _report(operation: str, *arguments: object) -> Call:
    return Call(operation, arguments, "json-admin", _struct)


def _sessions(params: SessionsParams) -> Call:
    wanted = SessionFilter(params.limit, params.after, params.match, params.backlog)
    return _report("sessions", wanted)


def write_call(write: Write, numbering: Numbering | None = None) -> Call:
    """Build the call of one write."""
    return Call("write", (write,), "json-write", _written, numbering=numbering)


def write_method(kind: str, takes: str, gives: str, help: str, unused: Sequence[str]) -> Method:
    """Build the method for a kind of write, such as ``set`` or ``merge``.

    :param unused: the fields of :class:`Change` that it refuses.
    """

    def call(params: WriteParams) -> Call:
        if params.op and params.op != kind:
            raise wrong_parameters(f"`{kind}` takes no `op`")
        return write_call(params.write(kind, unused), numbering_of(params, (params,)))

    def remove(params: RemoveParams) -> Call:
        if params.pattern is None:
            return call(params)
        numbers = {name: getattr(params, name) for name in Numbered.__struct_fields__}
        params.keep_ttl = params.keep_ttl or None
        if params != RemoveParams(pattern=params.pattern, **numbers):
            raise wrong_parameters("`pattern` takes no `key`, and no conditions")
        return remove_matching(params.pattern, numbering_of(params))

    method = Method(
        params=WriteParams,
        call=call,
        takes=takes,
        gives=gives,
        help=help,
        over_http=True,
        unused=unused,
    )
    if kind == "remove":
        return replace(method, params=RemoveParams, call=remove, gives=f"{gives} [removed] [more]")
    return method


def transaction_method(kinds: Mapping[str, Sequence[str]]) -> Method:
    """Build the method ``transaction``.

    :param kinds: all kinds of writes, each with the fields of :class:`Change` that it refuses.
    """

    def call(params: TransactionParams) -> Call:
        # Keep only one write beyond the limit: that is enough for the transaction to be refused.
        del params.operations[MAX_WRITES + 1 :]
        for operation in params.operations:
            if operation.op not in kinds:
                raise wrong_parameters(f"there is no such `op`: {operation.op:.50}")
        writes = Transaction(
            [operation.write(operation.op, kinds[operation.op]) for operation in params.operations]
        )
        numbering = numbering_of(params, params.operations)
        return Call("transaction", (writes,), "json-write", _all_written, numbering=numbering)

    help = "Applies all writes or none."
    return Method(TransactionParams, call, "operations", "version values", help, over_http=True)


def plugin_method(name: str, plain: str, numbered: str, help: str) -> Method:
    """Build the method of a plugin's command.

    :param plain: the name of the operation for a call without a sequence number.
    :param numbered: the name of the operation for a call with one. It runs on the primary even if
        it only reads, because the primary must record each sequence number. After a gap, it would
        refuse the session's next write as out of order.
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
        LoginParams, login, "database [token] [user] [session]",
        "resumed time user rights message_limit outbox late_retries retry_token [roles] [token]"
        " [node] [single_writes]",
        "Selects a database, or renews the token.",
    ),
    "get": Method(
        GetParams, get,
        "[key] [pattern] [limit] [after] [reverse] [order_by] [from] [to] [equal] [count]"
        " [shallow] [where]",
        "[value] [version] [entries] [more] [next] [prefixes] [count] [position]",
        "Reads a key, or runs a query.",
    ),
    "lifetime": Method(
        KeyParams, _lifetime, "key", "expires ephemeral", "Returns when a key expires.",
        over_http=True,
    ),
    "renew": Method(
        NoParams, lambda _: Call("renew", (), "json-renew", _renewed), "", "more",
        "Moves up to 1,000 ephemeral keys of the session to this node.",
    ),
    "watch": Method(
        WatchParams, watch, "[patterns] [query] [call] [since] [digest]",
        "position reset [window] [fields]",
        "Sends the changes that the client has missed, then each change.",
    ),
    "unwatch": Method(WatchParams, unwatch, "[patterns] [query] [call]", "", "Ends watches."),
    "publish": Method(
        PublishParams, _publish, "key value", "", "Sends a message to watchers of a key.",
        over_http=True,
    ),
    "call": Method(
        CallParams, _call, "name [args]", "value", "Runs a transaction of the application.",
        over_http=True,
    ),
    "read_call": Method(
        FunctionParams, read_call, "name [args]", "value position",
        "Runs a query function once, as a read.", over_http=True,
    ),
    "upload": Method(
        UploadParams, _upload, "key size [type] [name] [value]", "url chunk_bytes",
        "Returns a ticket for the upload of a key's file.", over_http=True,
    ),
    "cancel_upload": Method(
        TicketParams, _cancel_upload, "url", "",
        "Cancels an upload whose receipt is unused, and frees its room.", over_http=True,
    ),
    "file_url": Method(
        KeyParams, _file_url, "key", "url expires file checksum",
        "Returns a signed URL for the download of a key's file.", over_http=True,
    ),
    "command": Method(CommandParams, None, "text", "[messages]", "Runs a classic command."),
    "set_rules": Method(
        RulesParams, _set_rules, "text", "", "For admins: sets the rules; null removes them.",
    ),
    "get_rules": Method(
        NoParams, lambda _: Call("get_rules", (), "json-rules", _struct), "", "text warnings",
        "For admins: returns the rules as they were set, or null, and their warnings if any.",
    ),
    "check_access": Method(
        QuestionParams, _check_access, "action key [user] [roles] [claims] [value]",
        "allowed template reason", "For admins: checks an action of a visitor against the rules.",
    ),
    "check_values": Method(
        CheckValuesParams, _check_values, "[text]", "invalid examples oversized oversized_examples",
        "For admins: counts the stored values that the rules, or those in `text`, would refuse,"
        " and those that exceed `max_bytes`.",
    ),
    "databases": Method(
        NoParams, lambda _: _report("databases"), "", "databases",
        "For admins: lists the databases.",
    ),
    "sessions": Method(
        SessionsParams, _sessions, "[limit] [after] [match] [backlog]", "total sessions next",
        "For admins: lists the sessions of this node, up to `limit` at a time.",
    ),
    "disconnect": Method(
        DisconnectParams, lambda params: Call("disconnect", (params.id,), "json-admin"), "id", "",
        "For admins: closes a session.",
    ),
    "refusals": Method(
        NoParams, lambda _: _report("refusals"), "", "refusals",
        "For admins: lists the latest requests and logins that were refused.",
    ),
    "figures": Method(
        FiguresParams, lambda params: _report("figures", params.after), "[after]",
        "interval samples", "For admins: returns the load of this node over the last ten minutes.",
    ),
    "functions": Method(
        NoParams, lambda _: _report("functions"), "", "functions errors is_primary",
        "For admins: lists this node's functions for the database, and their latest errors on it.",
    ),
    "function_errors": Method(
        NoParams, lambda _: Call("function_errors", (), "json-admin", _function_errors), "",
        "errors", "For admins: lists the latest errors of functions on the primary.",
    ),
    "jobs": Method(
        JobsParams, lambda params: _report("jobs", params.state, params.after, params.full_args),
        "[state] [after] [full_args]", "total jobs next",
        "For admins: lists up to 100 stored jobs. `full_args` keeps long arguments whole.",
    ),
    "schedule_job": Method(
        ScheduleParams, _schedule_job, "name [args] [after] [key]", "value",
        "For admins: stores a job, and returns its id.",
    ),
    "cancel_job": Method(
        CancelParams, _cancel_job, "key", "value",
        "For admins: removes the job with a key, and returns whether there was one.",
    ),
    "retry_job": Method(
        JobParams, lambda params: params.call("retry_job"), "id", "",
        "For admins: runs a job again, or releases a held one.",
    ),
    "discard_job": Method(
        JobParams, lambda params: params.call("discard_job"), "id", "",
        "For admins: removes a job.",
    ),
    "link": Method(
        LinkParams, lambda params: Call("link_frame", (params.text,), "json-link"), "text", "",
        "For other sites: carries a frame of a link.",
    ),
}
# fmt: on
