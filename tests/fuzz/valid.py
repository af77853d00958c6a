"""Generates valid seed inputs for each fuzz target, using the real encoders where possible."""

import base64
import json
import random
from functools import cache
from pathlib import Path

from twisted.internet.defer import execute

from nuntwist.base.log_entry import Epoch, LogEntry, Position
from nuntwist.cluster.bully.election.messages import Alive, Heartbeat, HeartbeatReply, PreVote, Rank
from nuntwist.cluster.bully.membership.members import Hello, MemberList, Membership
from nuntwist.cluster.bully.replication.messages import Append, LogSummary
from nuntwist.cluster.forwarding.requests import ClientIdentity, Forward, Outcome
from nuntwist.cluster.full_sync.messages import SyncBegin
from nuntwist.cluster.hard_state import FILE_NAME, NodeIdentity
from nuntwist.cluster.peers.frames import encode as framed
from nuntwist.core.protocol.calls.results import Written
from nuntwist.errors import Error, ErrorKind
from nuntwist.features.backups import import_sources
from nuntwist.features.backups.validation import entry
from nuntwist.interfaces import SnapshotHeader
from nuntwist.model.access.policy import Principal
from nuntwist.model.access.tokens.jwt import keys_from
from nuntwist.model.access.tokens.secrets import hash_secret
from nuntwist.storage.archive_format import DatabaseHead
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.oplog.record import encode
from nuntwist.storage.oplog.segment import BASE, SEGMENT_HEAD, write_base
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.storage.snapshots.stores.manifest import PartitionFile, Snapshot
from nuntwist.storage.snapshots.stores.manifest import encode as encode_manifest
from nuntwist.testing import client_frame
from tests.fuzz.cluster import handshake_lines
from tests.fuzz.signing import NOW
from tests.fuzz.signing import SECRET as SECRET_KEY
from tests.fuzz.storage import NUMBER
from tests.fuzz.target import bundle
from tests.support.inputs.archives import archive_of
from tests.support.inputs.compression import compressed_frame, deflate, fragments
from tests.support.memory_nodes.rules import BOARDS, QA
from tests.support.memory_sets.forwarding_set import encoded

EPOCH = Epoch(3, 0x0123456789ABCDEF)
POSITION = Position(EPOCH, 9)
STAMP = 1767323045678 << 16
SECRET = hash_secret(b"token", b"0123456789abcdef", 1)
GOLDEN = Path(__file__).parents[1] / "recorded/format_versions"

OPS = [
    LogEntry(b"newer " + SECRET, 0, 1, STAMP, 3, 1, b"shop"),
    LogEntry(SECRET, 0, 2, STAMP + 1, 1, 1, b"$$token"),
    LogEntry("värde".encode(), 4, 3, STAMP + 2, 1, 1, "clé".encode()),
    LogEntry(b"5", 0, 4, STAMP + 3, 1, 1, b"n"),
    LogEntry(None, -1, 5, STAMP + 4, 2, 1, b"n"),
    LogEntry(b"arbiter ", 0, 6, STAMP + 5, 3, 6, b"$staged_shop"),
    LogEntry(SECRET, 0, 7, STAMP + 6, 1, 6, b"$$token"),
    LogEntry(b"1", 0, 8, STAMP + 7, 5, 6, b"shop"),
    LogEntry(b"resolve 9 shop 3 k a b", 0, 9, STAMP + 8, 1, 6, b"$conflicts_k_9"),
    LogEntry(b"a", -2, 10, STAMP + 9, 1, 6, b"k"),
    LogEntry(b"rw a*|r *", 0, 11, STAMP + 10, 1, 6, b"$$permission_$ann"),
    LogEntry(b"majority 500", 0, 12, STAMP + 11, 1, 6, b"$$write_concern"),
    LogEntry(SECRET, 0, 13, STAMP + 12, 1, 6, b"$$user_ann"),
    LogEntry(b"none ", 0, 14, STAMP + 13, 3, 14, b"old"),
    LogEntry(b"", 0, 15, STAMP + 14, 4, 14, b"old"),
    LogEntry(None, 0, 16, STAMP + 15, 6, 0, b""),
]
LAST = [LogEntry(b"v", 1, 17, STAMP + 16, 1, 6, b"k2")]


def _records() -> bytes:
    batches = (5, OPS[:2]), (5, OPS[2:]), (6, LAST)
    return b"".join(encode(EPOCH, origin, ops) for origin, ops in batches)


def _messages() -> list[bytes]:
    rank = Rank(POSITION, -5, 7)
    write, signed = encoded(b"set k v"), Principal(b"ann", False, b"w *", 1.5)
    refusal = Error(ErrorKind.CONFLICT, b"no", index=1, current=OPS[3])
    return [
        framed(message)
        for message in (
            PreVote(4, rank, True, 2),
            Alive(4, rank),
            Heartbeat(4, 1.5),
            HeartbeatReply(4, 2.5, POSITION),
            LogSummary(4, POSITION, ((EPOCH, 1), (Epoch(4, 2), 5))),
            Append(4, POSITION, 8, _records()),
            SyncBegin(4, POSITION, STAMP, ((0, 9), (1, 5))),
            Forward(4, 7, 2, 1, ((ClientIdentity(1, Principal(b"ann")), write),)),
            Forward(4, 7, 2, 1, ((ClientIdentity(1, signed, b"name", b"name@7"), write),)),
            Outcome(4, 7, 2, 12, (None, Written("3-9", ("5",)), refusal)),
            Hello(4, 7, True, True, True, True, False, True, True, -3, POSITION),
            MemberList(4, Membership(7, {1: "a:3014"}).encode()),
        )
    ]


def _archive() -> bytes:
    shop = [entry(b"$$token", SECRET, 0), entry(b"k", "värde".encode(), 3), entry(b"n", b"5", 1)]
    admin = [entry(b"note", b"x", 0)]
    members = [(DatabaseHead(b"shop2", b"newer"), shop), (DatabaseHead(b"$admin", b"newer"), admin)]
    return b"".join(archive_of(members, "2026-01-01T00:00:00+00:00", "1.0"))


def _snapshot() -> list[bytes]:
    """Return the manifest and the partition file of a snapshot."""
    files = MemoryFiles()
    storage = DiskStorage(files, execute, rng=random.Random(1))
    header = SnapshotHeader(NUMBER, b"shop", b"newer", 9, EPOCH, 1, STAMP)
    writer = storage.begin(header, None)
    writer.write(
        0,
        [
            LogEntry(b"v", 1, 3, STAMP, 1, NUMBER, b"k"),
            LogEntry(b"", 0, 4, STAMP, 1, NUMBER, b"$$x"),
        ],
    )
    writer.write(0, [LogEntry(b"v", 1, 5, STAMP, 1, NUMBER, b"l")])
    writer.commit()
    return [bytes(files.contents[name]) for name in reversed(files.names())]


def _all_snapshots() -> bytes:
    """Return a manifest that covers two databases, as the S3 storage writes it."""
    part = PartitionFile(f"database-0-{5:016x}-01.part", 7)
    admin = SnapshotHeader(0, b"$admin", b"newer", 9, EPOCH, 2, STAMP, ((1, b"shop"), (6, b"b")))
    shop = SnapshotHeader(1, b"shop", b"newer", 9, EPOCH, 1, STAMP)
    return encode_manifest([Snapshot(admin, (None, part)), Snapshot(shop, (None,))])


def _identity() -> bytes:
    files = MemoryFiles()
    one = NodeIdentity(files, random.Random(1))
    one.raise_epoch(EPOCH, 9)
    one.save(formed=7, boot="0f3c", clean=False)
    return bytes(files.contents[FILE_NAME])


def _base() -> bytes:
    files = MemoryFiles()
    write_base(files, POSITION)
    return bytes(files.contents[BASE])


def _nundb() -> bytes:
    def text(data: bytes) -> bytes:
        return len(data).to_bytes(8, "little") + data

    def place(key: bytes, version: int, address: int) -> bytes:
        return (
            text(key) + version.to_bytes(4, "little", signed=True) + address.to_bytes(8, "little")
        )

    values = text(b"one") + bytes(4) + text("två".encode()) + bytes(4)
    keys = (
        place(b"a", 1, 0)
        + place("b\u00e9".encode(), 7, 15)
        + place(b"gone", import_sources.DELETED, 0)
    )
    meta = (1).to_bytes(8, "little") + (2).to_bytes(4, "little")
    return bundle(meta, keys + place(b"a", 2, 15), values)


_REQUEST = (
    b"POST / HTTP/1.1\r\nHost: localhost:3013\r\nContent-Length: 44\r\n\r\n"
    b"use-db d t;set a 2; get a;keys;nope;get-safe"
)
_CHUNKED = (
    b"POST /x HTTP/1.1\r\nHost: [::1]:1\r\nTransfer-Encoding: chunked\r\n\r\n"
    b"9\r\nuse-db d \r\n7\r\nt;get a\r\n0\r\n\r\nGET / HTTP/1.1\r\nHost: h.example\r\n\r\n"
)
_UPGRADE = (
    b"GET /p HTTP/1.1\r\nHost: test\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Origin: https://example.com\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
    b"Sec-WebSocket-Version: 13\r\n\r\n"
)
_BEARER = b"Authorization: Bearer t"
_JSON = b"Content-Type: application/json"
ROUTES: list[tuple[bytes, list[bytes], bytes]] = [
    (b"GET /a.js", [b"Range: bytes=10-19", b'If-None-Match: W/"1", "2"', b"If-Match: *"], b""),
    (b"GET /large", [b"Range: bytes=-66000", b'If-Range: "1"'], b""),
    (b"HEAD /empty", [b"Range: bytes=0-"], b""),
    (b"GET /docs?a=%20", [b"X-Forwarded-For: 10.0.0.1"], b""),
    (b"GET /board/42", [b"Accept: text/html"], b""),
    (b"GET /.well-known/a", [], b""),
    (b"GET /docs%2f..%2f.env", [], b""),
    (b"GET /link", [], b""),
    (b"GET /fifo", [], b""),
    (b"GET /nuntwist.js", [], b""),
    (b"GET /v1/openapi.json", [], b""),
    (b"GET /metrics", [b"X-Forwarded-For: 127.0.0.1"], b""),
    (b"GET /readyz", [], b""),
    (b"HEAD /healthz", [], b""),
    (b"OPTIONS *", [], b""),
    (b"OPTIONS /v1/db/d/keys", [b"Origin: http://localhost:1"], b""),
    (b"POST /", [b"Origin: http://localhost:1", b"Expect: 100-continue"], b"use-db d t;get a"),
    (b"GET /v1/db/d/keys/a", [b"Authorization: Basic OnQ=", b"If-None-Match: *"], b""),
    (b"PUT /v1/db/d/keys/a?ttl_ms=1000", [_BEARER, b"If-None-Match: *"], b'{"a":1}'),
    (b"PATCH /v1/db/d/keys?key=a", [_BEARER], b'{"a":null}'),
    (b"DELETE /v1/db/d/keys/a", [_BEARER, b'If-Match: "1"'], b""),
    (b"GET /v1/db/d/keys?pattern=a*&after=a&limit=2&reverse=1&user=&token=t", [], b""),
    (
        b"POST /v1/db/d/transaction",
        [_BEARER, _JSON],
        b'{"operations":[{"op":"set","key":"a","value":1}]}',
    ),
    (b"POST /v1/db/d/call", [_BEARER, _JSON], b'{"name":"f","args":{"a":1}}'),
    (b"POST /v1/db/d/read_call", [_BEARER, _JSON], b'{"name":"f","args":{"a":1}}'),
    (b"POST /v1/db/d/upload", [_BEARER, _JSON], b'{"key":"a","size":3,"name":"a.txt"}'),
    (b"POST /v1/db/d/cancel_upload", [_BEARER, _JSON], b'{"url":"/a?ticket=a"}'),
    (b"POST /v1/db/d/file_url", [_BEARER, _JSON], b'{"key":"a"}'),
    (b"POST /v1/db/d/lifetime", [_BEARER, _JSON], b'{"key":"a"}'),
    (b"PUT /v1/files/d/" + b"0" * 32 + b"?ticket=a&offset=0", [], b"abc"),
    (b"GET /v1/files/d/" + b"0" * 32 + b"/a?expires=9999999999&signature=a", [], b""),
    (b"POST /v1/db/d/publish", [_BEARER, _JSON], b'{"key":"a","value":1}'),
    (b"POST /v1/db/d/set", [_BEARER, _JSON], b'{"key":"a","value":{},"ttl_ms":1000}'),
    (b"POST /v1/db/d/merge", [_BEARER, _JSON], b'{"key":"a","value":{"b":1},"once":1}'),
    (b"POST /v1/db/d/increment", [_BEARER, _JSON], b'{"key":"n","by":2}'),
    (b"POST /v1/db/d/remove", [_BEARER, _JSON], b'{"key":"a","if_exists":true}'),
    (b"GET /v1/db/d/events?watch=a*&since=", [_BEARER, b"Accept: text/event-stream"], b""),
    (b"GET /v1/db/d/events?watch=a&token=t", [b"Last-Event-ID: 1.1.1"], b""),
    (
        b"GET /v1/ws",
        [
            b"Origin: http://localhost:1",
            b"Upgrade: websocket",
            b"Connection: Upgrade",
            b"Sec-WebSocket-Version: 13",
            b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==",
        ],
        b"",
    ),
]
"""A request to each route of the HTTP port: its method and target, its headers, and its body."""


def request(start: bytes, headers: list[bytes], body: bytes) -> bytes:
    """Make an HTTP request. ``Host`` and ``Content-Length`` are added unless they are given."""
    given = {header.partition(b":")[0] for header in headers}
    original = {b"Host": b"localhost", b"Content-Length": b"%d" % len(body)}
    added = [b"%b: %b" % pair for pair in original.items() if pair[0] not in given]
    return b"\r\n".join([start + b" HTTP/1.1", *added, *headers, b"", body])


_LINES = [
    b"get a\nset a v w\nset-safe a 3 x\nget-safe a\nincrement n 2\nkeys\nwatch a\nremove a\nping\n",
    b"set a 1;\r\nget a\r\n\nget $$token\nset $x 1\nunwatch-all\nuse-db d t\nget a\nkeys a*\n",
    "set é ü\nget é\nincrement a\nset n 9223372036854775807\nincrement n\nset a \n".encode()
    + b"write-concern majority 5\nwrite-concern\nread-concern local\nget "
    + b"x" * 450
    + b"\nget n\n",
]
_SET = b'{"id":1,"method":"set","params":{"key":"a","value":"%b"}}' % (b"abc" * 50)
_FRAMES = [
    b"".join(client_frame(line) for line in _LINES[0].split(b"\n")),
    client_frame(b"set a 1;get a;keys") + client_frame("set é ü".encode(), mask=b"abcd"),
    client_frame(b"ping!", 9) + client_frame(b"get a", 1)[:-2],
    client_frame(b"\x03\xe8bye", 8) + client_frame(b"get a"),
    b"\x01" + client_frame(b"set a ")[1:] + client_frame(b"and more", 0) + client_frame(b"get a"),
    client_frame(b"bin", 2) + client_frame(b"get a"),
    client_frame(b"set a " + b"x" * 300) + client_frame(b"get a") + client_frame(b"y" * 500),
    client_frame(b"\xff\xfe") + client_frame(b"get a"),
]


_RSA = (
    b'{"keys":[{"kty":"RSA","kid":"one","use":"sig","alg":"RS256","e":"AQAB","n":"%b"}]}'
    % base64.urlsafe_b64encode(b"\xc5" * 255 + b"\x01").rstrip(b"=")
)
# The seeds need a valid elliptic-curve public key. The base point of P-256 is used, because it is
# known to be on the curve.
_POINT = (
    bytes.fromhex("6b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296"),
    bytes.fromhex("4fe342e2fe1a7f9b8ee7eb4a7c0f9e162bce33576b315ececbb6406837bf51f5"),
)
_EC = b'{"kty":"EC","crv":"P-256","x":"%b","y":"%b"}' % tuple(
    base64.urlsafe_b64encode(number).rstrip(b"=") for number in _POINT
)
_PEM = b"-----BEGIN PUBLIC KEY-----\n%b\n-----END PUBLIC KEY-----\n" % base64.b64encode(
    bytes.fromhex("3059301306072a8648ce3d020106082a8648ce3d03010703420004") + b"".join(_POINT)
)
_OF_AN_ADMIN = [
    [
        b"create-db e t newer",
        b"use-db e t",
        b"set k 1",
        b"set-safe k 3 2",
        b"snapshot true e",
        b"create-user ann s",
        b"set-permissions ann rw k*|r *|l -",
        b"set-permissions all r *",
        b"get-permissions ann",
        b"set-token close ann u",
        b"list-users",
        b"drop-user ann",
        b"use-db $admin nun-pwd",
        b"set note x",
        b"keys",
        b"drop-db e",
        b"metrics-state",
    ],
    [
        b"create-db c t arbiter",
        b"use-db c t",
        b"arbiter",
        b"set-safe k 5 a",
        b"set-safe k 1 b",
        b"set-safe k 1 c",
        b"debug pending-conflicts",
        b"resolve 1 c k 3 v",
        b"get-safe k",
        b"replicate d a 7 v",
        b"replicate-remove d a",
        b"replicate-increment d n 5",
        b"replicate-snapshot d|c true",
        b"rp 5 set-safe k 2147483647 v",
        b"oplog-clean 0",
    ],
    [
        b"backup-begin d",
        b"backup-read 1",
        b"backup-drop 1",
        b"restore-begin merge d",
        b"restore-write 1 TlVOREFUQQo=",
        b"restore-commit 1",
        b"restore-drop 1",
        b"debug elections",
        b"cluster-state json",
        b"debug list-dbs json",
        b"oplog-state",
        b"help set",
        b"ack 1 n",
        b"set-primary x",
        b"election candidate 1 n",
        b"election win",
        b"replicate-since n 5",
        b"write-concern majority 20",
        b"set a 2",
        b"write-concern default",
        b"join a:1",
        b"leave a:1",
        b"set-secoundary x",
        b"increment n 9223372036854775807",
        b"increment n",
    ],
]

_FORWARDED = [
    b"set k v",
    b"set-safe k 3 v",
    b"increment n 2",
    b"remove k",
    b"rp 1 set k v",
    b"set $$user_ann s",
    b"create-db e t newer",
    b"drop-db d",
    b"create-user ann s",
    b"set-permissions ann rw k*",
    b"set-token close u",
    b"drop-user ann",
    b"replicate d k 7 v",
    b"resolve 1 d k 3 v",
    b"set $$permission_$ann r *",
    b'{"method":"set","params":{"key":"k","value":{"a":[1]},"ttl_ms":5,"once":1}}',
    b'{"method":"set","params":{"key":"e","value":"text","ephemeral":true,"if_exists":false}}',
    b'{"method":"set","params":{"key":5,"once":1}}',
    b'{"method":"merge","params":{"key":"k","value":{"a":null,"b":"x"}}}',
    b'{"method":"publish","params":{"key":"k","value":[1,"x"]}}',
    b'{"method":"transaction","params":{"operations":'
    b'[{"op":"increment","key":"n"},{"op":"check","key":"k","if_version":"1-2"}]}}',
]


@cache
def valid() -> dict[str, list[bytes]]:
    """Return the valid inputs of each target, by the target's name."""
    records, archive = _records(), _archive()
    by_peer = handshake_lines()
    frames = b"".join(_messages())
    golden = [path.read_bytes() for path in sorted(GOLDEN.glob("*.seg"))]
    return {
        "tcp": _LINES,
        "admin": [b"\n".join(lines) for lines in _OF_AN_ADMIN],
        "websocket": _FRAMES,
        "upgrade": [_UPGRADE + client_frame(b"ping"), _UPGRADE.replace(b"13", b"99"), _REQUEST],
        "http": [_REQUEST, _CHUNKED, _REQUEST.replace(b"44", b"4400"), b"HEAD / HTTP/1.0\r\n\r\n"],
        "routes": [request(*route) for route in ROUTES],
        "accounts-head": [
            request(b"POST /accounts/token?a=1", [b'Cookie: a="b"; messages=c:d'], b""),
            request(b"GET /", [b"Content-Type: a/b; c=d", b"X-Forwarded-For: ::1, ::2"], b"a=1"),
        ],
        "small-frames": _FRAMES,
        "deflated": [
            compressed_frame(_SET) * 2 + client_frame(_SET) + compressed_frame(b""),
            b"".join(fragments(deflate(_SET), 20)) + compressed_frame(_SET),
            compressed_frame(_SET) + compressed_frame(bytes(2_000_000)),
            compressed_frame(b"\xff") + compressed_frame(_SET),
        ],
        "inflate": [
            deflate(_SET),
            deflate(bytes(1_000)),
            bytes.fromhex("f348cdc9c9070000"),
            b'x; a="b,c", permessage-deflate; client_max_window_bits="9", gzip;q=0.5',
        ],
        "lines": [*_LINES, b"x" * 64 + b"\n" + b"y" * 65 + b"\nget k"],
        "split": [b"get a; get b ;\r\n;set k a\nb", b"keys"],
        "command": [line for lines in _LINES for line in lines.split(b"\n") if line]
        + [b"resolve 7 shop k 3 some value", b"rp 1 set-safe k -1 v", b"snapshot false a|b;"],
        "messages": [
            b'{"id":1,"method":"watch","params":{"patterns":["*"],"since":"1-2-a"}}\n'
            b'{"id":2,"method":"set","params":{"key":"k","value":{"a":[1]},"ttl_ms":5,"once":1}}\n'
            b'{"id":3,"method":"merge","params":{"key":"k","value":{"a":null,"b":"\\u00e9"}}}',
            b'{"id":1,"method":"set","params":{"key":"k","value":"text"}}\n'
            b'{"method":"transaction","params":{"operations":[{"op":"increment","key":"n"}]}}\n'
            b'{"id":"x","method":"get","params":{"pattern":"*","limit":2}}',
        ],
        "number": [b"12", b"-9223372036854775808", b"+7"],
        "concern": [b"majority", b"primary 500", b"3 3600000"],
        "permissions": [b"rw some*,other|i count|r *\nsome-key", b"l -|x *b,c\nab"],
        "token": [
            json.dumps(
                {"db": ["d", "e"], "sub": "ann", "exp": NOW + 60, "nbf": NOW, "aud": "nuntwist"}
            ).encode(),
            b'{"db": "d", "sub": "b", "exp": 1e12, "permissions": "rw a*|r *"}',
        ],
        "signing-keys": [SECRET_KEY, keys_from(SECRET_KEY).text, _RSA, _EC, _PEM],
        "rules": [QA.encode(), BOARDS.encode()],
        "expression": [
            b"old.turn == me and new.n == old.n + 1 or 'moderator' in roles\n"
            b'{"turn":"signed:ann","n":1}\n{"n":2.0}',
            b"same(old, new, ['a']) if 0 < len(new.a) <= 3 else new.a[-1] in old.a + [null]\n"
            b'{"a":[1,true],"b":{"c":[]}}\n{"a":[1e308,"x"],"b":{"c":[]}}',
            b"get('a/' + id)[new] != {'n': -now} and count('*') - 1 < old[0] or not after(new)\n"
            b"[9007199254740993]\na/7",
        ],
        "link": [by_peer[0] + frames, by_peer[1] + frames, b"ok \nrefused no such thing\n"],
        "peer-frames": [*_messages(), frames],
        "forwarded": [encoded(text) for text in _FORWARDED],
        "records": [records],
        "members": [Membership(7, {1: "a:3014", 2: "[::1]:3014"}).encode()],
        "segment": [SEGMENT_HEAD + records, *golden],
        "start": [SEGMENT_HEAD + records, *golden[1:]],
        "replay": [
            b"\n".join(
                b"%d %d %d %b %b" % (op.kind, op.database_id, op.version, op.key, op.value or b"")
                for op in OPS
            ),
            b"3 1 0 d arbiter x\n1 1 0 $$token x\n1 1 3 k a\n"
            b"1 1 0 $conflicts_k_4 resolve 4 d 3 k a b\n1 1 -2 k a\n"
            b"1 1 0 $conflicts_k_6 resolve 6 d 4 k $conflicts_k_4 c\n2 1 -1 gone",
            b"3 1 0 d none x\n1 1 0 $$permission_$all r *\n1 1 0 $$write_concern 2 100\n1 0 0 n 5\n"
            b"1 1 0 $$token x\n5 1 0 e\n3 7 0 d newer y\n5 7 0 e 1\n4 7 0 e\n6 0 0",
        ],
        "oplog-base": [_base()],
        "identity": [_identity()],
        "manifest": [_snapshot()[0], _all_snapshots()],
        "snapshot": [bundle(*_snapshot())],
        "secret": [SECRET, hash_secret(b"other", b"salt", 2)],
        "archive": [archive],
        "restore": [archive],
        "entries": [
            b"arbiter shop2\n0 $$token %b\n3 k v\n-2 c a\n" % SECRET
            + b"0 $conflicts_c_4 resolve 4 shop2 3 c a b\n0 $conflicts_c_9 resolved b\n1 n 5",
            b"newer $admin\n0 note x\n0 $$user_a x\n0 $$permission_$a r *",
            b"none shop\n0 $$token %b\n9 apple 3\n0 $$write_concern 1\n0 $$user_ann %b"
            % (SECRET, SECRET),
        ],
        "firebase": [b'{"m":{"a b":[null,{".value":1.5,".priority":1}],"c":{"d":"e"}},"f":1}'],
        "json-lines": [json.dumps({"key": "k", "value": "värde", "version": 3}).encode() + b"\n{}"],
        "nundb": [_nundb()],
        "users": [b'email,id\r\n"a@a.test",Xy9\r\n', b'{"email": "a@a.test", "id": 7}\n'],
        "address": [b"127.0.0.1:3014,[::1]:3014", b"tls:node:3014:timeout=3", b"unix:/run/n.sock"],
        "setting": [
            b"NUN_MAX_OP_LOG_SIZE=64 KiB",
            b"NUN_ELECTION_TIMEOUT=100",
            b"NUN_REPLICATE_ADDR=a:1,tls:b:2",
            b"NUN_WS_ADDR=ssl:3012:privateKey=key.pem:interface=127.0.0.1",
            b"NUN_ALLOWED_ORIGINS=https://a.example:8080,null",
            b"NUN_DECLUTTER_INTERVAL=0.5",
        ],
        "response": [
            b"value-version 3 x\n;value-version -1 a;b\n",
            b"backup-data aGVsbG8=\n;backup-end\n",
            b"restored 1 22\n",
            b"dbs-list \nshop : newer\n$admin : none\n",
            b"keys a,b\n;empty;unknown command: nope",
        ],
    }
