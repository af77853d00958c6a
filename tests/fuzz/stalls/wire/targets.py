"""Generates messages of each protocol, with *slots* that can be filled with repeated content.

To search another HTTP resource, add to ``TARGETS`` a function that returns the result of
:func:`http`. The search then also tries that resource with long paths, many parameters, headers,
chunks and pipelined requests, and with every kind of login and TLS client.
"""

import zlib
from collections.abc import Callable
from typing import Final

from nuntwist.app.routes.definitions import DEFAULT_MAX_BYTES
from nuntwist.base.limits import Limits
from nuntwist.core.protocol.framing import frame_head
from nuntwist.net.connection_limits import MAX_HEAD
from nuntwist.testing import MemoryNode
from tests.fuzz.stalls.wire.grammar import Grammar, Message

HEAD: Final = MAX_HEAD - 700
"""The bytes that repeated content may take up in an HTTP request's line and headers."""
LINE: Final = Limits().max_message_bytes - 200
BODY: Final = (8 << 20) - 1_000
STREAM: Final = 1 << 20
"""The bytes to use for repeated content that the node does not limit, such as pipelined
requests."""
RULES: Final = """
auth.anonymous = "2000/hour"
[keys."open/{id}"]
list = "anyone"
write = "anyone"
"""
_DATABASE: Final = b"/v1/db/app/"
_REGISTRY: Final = MemoryNode().node.core.registry
_POSTED: Final = sorted(name for name, method in _REGISTRY.methods.items() if method.over_http)
_PARAMETERS: Final = (b"&@", b"&@=", b"&@=1", b"&a", b"&", b"&user=", b"&%61", b";")
_HEADERS: Final = (b"@:\r\n", b"@: 1\r\n", b"x-@: %b\r\n" % (b"v" * 24), b"a:\r\n", b" a\r\n")
_LISTS: Final = (
    b"accept-encoding",
    b"if-none-match",
    b"if-match",
    b"x-forwarded-for",
    b"forwarded",
    b"cookie",
    b"range",
    b"origin",
    b"connection",
    b"last-event-id",
    b"content-type",
    b"sec-websocket-extensions",
    b"sec-websocket-protocol",
)
_UPGRADE: Final = (
    b"upgrade: websocket\r\nconnection: upgrade\r\nsec-websocket-version: 13\r\n"
    b"sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
)
_COMMANDS: Final = (
    b"a",
    b"",
    b"ping",
    b"help",
    b"keys",
    b"get open/@",
    b"set open/@ 1",
    b"watch open/@",
    b"increment open/n",
    b"watch @*",
    b"auth a a",
    b"use-db app a",
    b"rp 1 ping",
)
_CONTINUATION, _TEXT, _CLOSE, _PING, _PONG = 0, 1, 8, 9, 10
_FINAL, _DEFLATED = 0x80, 0x40


def head(grammar: Grammar, method: bytes, path: bytes, query: bytes, headers: bytes) -> bytes:
    """Build a request's line and headers. Its parameters, headers and path share one size limit."""
    room = HEAD - len(query)
    query += grammar.many("parameters", room, *_PARAMETERS)
    room = HEAD - len(query)
    added = grammar.many("headers", room, *_HEADERS)
    name = grammar.one_of(*_LISTS)
    items = grammar.many("list", room - len(added), b",", b"@,", b'"@",', b"a=1;", b"::1,", b" ")
    if items:
        added += b"%b: %b\r\n" % (name, items)
    path += grammar.many("path", room - len(added), b"/", b"/a", b"/..", b"%61", b"/.", b"*")
    if query:
        path += b"?" + query
    return b"%b %b HTTP/1.1\r\nhost: localhost\r\n%b%b\r\n" % (method, path, headers, added)


def http(
    grammar: Grammar, method: bytes, path: bytes, query: bytes = b"", body: bytes = b""
) -> Message:
    """Write an HTTP request, with the token in a header or in the query."""
    headers = b"content-type: application/json\r\n" if body else b""
    if grammar.one_of(True, False) and grammar.token:
        headers += b"authorization: Bearer %b\r\n" % grammar.token
    elif grammar.token:
        query += b"&token=" + grammar.token
    headers += grammar.one_of(b"", b"accept-encoding: gzip\r\n")
    chunks = grammar.pieces("chunks", body, STREAM // 6) if body else [b""]
    trailers = grammar.many("trailers", 60_000, *_HEADERS) if body else b""
    if len(chunks) > 1 or trailers:
        headers += b"transfer-encoding: chunked\r\n"
        extension = grammar.one_of(b"", b";a")
        encoded = [b"%x%b\r\n%b\r\n" % (len(chunk), extension, chunk) for chunk in chunks if chunk]
        body = b"".join(encoded) + b"0\r\n" + trailers + b"\r\n"
    elif body:
        headers += b"content-length: %d\r\n" % len(body)
    request = head(grammar, method, path, query, headers) + body
    if grammar.one_of(True, False, False):
        request += grammar.many("pipelining", STREAM // 4, request, request, b"\r\n")
    return Message("HTTP", request)


def json_value(grammar: Grammar, limit: int) -> bytes:
    """Write a JSON value."""
    before, parts, after = grammar.one_of(
        (b"[", (b"0,", b"[],", b"{},", b'"",', b"1e9,", b"[[[[[[[[]]]]]]]],", b"["), b"0]"),
        (b"{", (b'"@":0,', b'"a":0,', b'"@":{},', b'"@":null,', b'"a":{'), b'"a":0}'),
        (b'"', (b"a", b"\\n", b"\\u0000", b"\\ud83d\\ude00"), b'"'),
        (b"1", (b"0", b" "), b""),
    )
    return before + grammar.many("value", limit, *parts) + after


def json_params(grammar: Grammar, method: str) -> bytes:
    """Write the parameters of a method of the JSON dialect."""
    if method == "transaction":
        writes = grammar.many("writes", LINE, b'{"key":"open/@","value":0},', b"{},")
        return b'{"operations":[%b{"key":"open/a","value":0}]}' % writes
    fields = grammar.many("fields", grammar.one_of(60_000, LINE), b'"@":0,', b'"key":"",')
    value = json_value(grammar, grammar.one_of(60_000, LINE))
    return b'{%b"key":"open/a","value":%b}' % (fields, value)


def commands(grammar: Grammar, limit: int, end: bytes) -> bytes:
    """Write classic commands, each followed by ``end``."""
    login = b"use-db app %b%b" % (grammar.token, end) if grammar.token else b""
    word = grammar.one_of(*sorted(_REGISTRY.commands))
    repeated = grammar.many("commands", limit, *(command + end for command in _COMMANDS))
    arguments = grammar.many("arguments", min(limit, LINE), b" ", b" a", b"|a", b"*", b"\\;", b"\r")
    return b"%b%b%b %b%b" % (login, repeated, word, arguments, end)


def masked(first: int, payload: bytes) -> bytes:
    """Write a client's WebSocket frame. A mask of zeros leaves the payload as it is."""
    length = frame_head(len(payload))[1:]
    return bytes((first, length[0] | 0x80)) + length[1:] + bytes(4) + payload


def upgrade(grammar: Grammar, path: bytes, headers: bytes = b"") -> bytes:
    """Write a WebSocket handshake."""
    return head(grammar, b"GET", path, b"", _UPGRADE + headers)


def request_frame(method: bytes, params: bytes) -> bytes:
    """Write a frame with one request of the JSON dialect."""
    return masked(_FINAL | _TEXT, b'{"id":1,"method":"%b","params":%b}' % (method, params))


def _frames(grammar: Grammar, text: bytes, is_deflated: bool) -> bytes:
    first = _TEXT
    if is_deflated:
        first |= _DEFLATED
        # Empty DEFLATE blocks, which the node must parse without getting any output: a stored
        # block, four fixed-Huffman blocks packed into five bytes, and a final block.
        blocks = (b"\x00\x00\x00\xff\xff", b"\x02\x08\x20\x80\x00", b"\x03\x00")
        deflater = zlib.compressobj(wbits=-zlib.MAX_WBITS)
        text = (deflater.compress(text) + deflater.flush(zlib.Z_SYNC_FLUSH))[:-4]
        text = grammar.many("blocks", LINE, *blocks) + text
    *fragments, last = grammar.pieces("fragments", text, STREAM // 7)
    controls = [masked(_FINAL | opcode, b"") for opcode in (_PING, _PONG, _CLOSE)]
    between = grammar.many("frames", STREAM, masked(_CONTINUATION, b""), *controls)
    if not (fragments or between):
        message = masked(_FINAL | first, last)
    else:
        middle = b"".join(masked(_CONTINUATION, fragment) for fragment in fragments)
        message = masked(first, b"") + between + middle + masked(_FINAL, last)
    # Use room() instead of many(), which would replace any "@" byte in the frame with a name.
    repeats = grammar.room("messages", STREAM // 4) // len(message)
    if repeats:
        grammar.story.append(f"messages: {repeats} more")
    return message * (1 + repeats)


def _files(grammar: Grammar) -> Message:
    paths = (b"/", b"/console", b"/nuntwist.js", b"/v1/openapi.json", b"/healthz", b"/metrics")
    return http(grammar, grammar.one_of(b"GET", b"GET", b"OPTIONS"), grammar.one_of(*paths))


def _post(grammar: Grammar) -> Message:
    limit = grammar.one_of(BODY, BODY // 8, BODY // 8)
    return http(grammar, b"POST", b"/", body=commands(grammar, limit, b";"))


def _rest_read(grammar: Grammar) -> Message:
    if grammar.one_of(True, True, False):
        return http(grammar, b"GET", _DATABASE + b"keys/open/a")
    where = grammar.many("where", HEAD, b'"@":0,', b'"a":0,')
    return http(grammar, b"GET", _DATABASE + b"keys", b'pattern=open/*&where={%b"a":0}' % where)


def _rest_write(grammar: Grammar) -> Message:
    if grammar.one_of(True, False):
        verb = grammar.one_of(b"PUT", b"PATCH")
        return http(grammar, verb, _DATABASE + b"keys/open/a", body=json_value(grammar, LINE))
    method = grammar.one_of("transaction", grammar.one_of(*_POSTED))
    return http(grammar, b"POST", _DATABASE + method.encode(), body=json_params(grammar, method))


def _events(grammar: Grammar) -> Message:
    patterns = grammar.many("patterns", HEAD, b"&watch=open/@", b"&watch=open/*", b"&watch=@*")
    return http(grammar, b"GET", _DATABASE + b"events", b"watch=open/a" + patterns)


def _lines(grammar: Grammar) -> Message:
    return Message(
        "TCP", commands(grammar, STREAM // 4, grammar.one_of(b"\n", b"\n", b";")) + b"\n"
    )


def _classic_frames(grammar: Grammar) -> Message:
    payload = _frames(grammar, commands(grammar, LINE // 2, b";"), is_deflated=False)
    return Message("WebSocket", payload, (upgrade(grammar, b"/"),))


def _json_frames(grammar: Grammar) -> Message:
    is_deflated = grammar.one_of(True, True, False)
    offer = b"sec-websocket-extensions: permessage-deflate\r\n" if is_deflated else b""
    opening = [upgrade(grammar, b"/v1/ws", offer)]
    if grammar.token:
        opening.append(request_frame(b"login", b'{"database":"app","token":"%b"}' % grammar.token))
    method = grammar.one_of("set", "merge", "transaction", "publish", "login")
    text = b'{"id":1,"method":"%b","params":%b}' % (method.encode(), json_params(grammar, method))
    if batch := grammar.many("batch", LINE, b"0,", b"{},", b'{"id":1,"method":"ping"},'):
        text = b"[%b%b]" % (batch, text)
    port = grammar.one_of("HTTP", "WebSocket")
    return Message(port, _frames(grammar, text, is_deflated), tuple(opening))


def _route(grammar: Grammar) -> Message:
    path = grammar.one_of(b"/hooks/json", b"/hooks/form", b"/hooks/echo/a", b"/hooks/slow")
    limit = DEFAULT_MAX_BYTES - 1_000
    fields = grammar.many("fields", limit, *_PARAMETERS) if b"form" in path else b""
    return http(grammar, b"POST", path, body=fields or json_value(grammar, limit))


TARGETS: Final[dict[str, Callable[[Grammar], Message]]] = {
    "files": _files,
    "POST /": _post,
    "REST reads": _rest_read,
    "REST writes": _rest_write,
    "event streams": _events,
    "routes": _route,
    "classic lines": _lines,
    "classic frames": _classic_frames,
    "JSON frames": _json_frames,
}
