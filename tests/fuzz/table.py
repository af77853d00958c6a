"""The table of all fuzz targets. See CONTRIBUTING.md."""

from typing import Final

from tests.fuzz import (
    archive,
    cluster,
    expressions,
    language,
    oplog,
    repairs,
    signing,
    storage,
    texts,
    wire,
)
from tests.fuzz.target import Target

_ROWS: Final = (
    # Input from clients.
    Target("tcp", "lines over TCP, to a whole node", wire.tcp, None, 1 << 13),
    Target("admin", "commands of an admin, to a whole node", oplog.admin, None, 1 << 12),
    Target("websocket", "frames over WebSocket, to a whole node", wire.frames, None, 1 << 13),
    Target("messages", "the JSON dialect, to a whole node", wire.messages, None, 1 << 12),
    Target("upgrade", "the request for an upgrade", wire.handshake, None, 1 << 15),
    Target("http", "HTTP requests, to a whole node", wire.http, None, 1 << 15),
    Target("routes", "every HTTP route with its headers, files too", wire.routes, None, 1 << 15),
    Target("accounts-head", "a request to the accounts server", texts.accounts_head, None, 1 << 15),
    Target("small-frames", "small WebSocket frames, in bulk", wire.small_frames),
    Target("deflated", "compressed frames, to a whole node", wire.deflated, None, 1 << 13),
    Target("inflate", "a compressed message, and offers of compression", wire.inflate),
    Target("lines", "framing of lines", language.lines),
    Target("split", "commands between semicolons", language.split),
    Target("command", "one command", language.command),
    Target("number", "a number in a command", language.number),
    Target("concern", "a write concern", language.concern),
    Target("permissions", "a list of permissions", language.permissions),
    Target("token", "signed tokens", signing.token),
    Target("signing-keys", "keys of signed tokens, as JSON or in PEM", signing.keys),
    Target("rules", "a file of rules", signing.rules, None, 1 << 15),
    Target("expression", "a requirement, and its values", expressions.expression, None, 1 << 13),
    # Input from other nodes.
    Target("link", "a connection of another node", cluster.link, cluster.link_repair, 1 << 16),
    Target("peer-frames", "frames between nodes", cluster.frames, repairs.peer_frames),
    Target("forwarded", "a forwarded call, to a primary", cluster.forwarded, None, 1 << 13),
    Target("records", "records of the log from a node", cluster.records, repairs.records),
    Target("members", "the members of a set", cluster.members),
    # Data stored on disk or in S3.
    Target("segment", "a segment of the log", oplog.segment, repairs.segment),
    Target("start", "a start from a log", oplog.start, repairs.segment, 1 << 14),
    Target("replay", "what a log says, as lines", oplog.replay, None, 1 << 13),
    Target("oplog-base", "the file oplog.base", oplog.base, repairs.base),
    Target("identity", "the file node.json", cluster.identity, repairs.identity),
    Target("manifest", "a manifest", storage.manifest, repairs.manifest),
    Target("snapshot", "a snapshot on the disk", storage.files, repairs.snapshot_files),
    Target("secret", "a stored secret", texts.secret),
    # Input from operators.
    Target("archive", "an archive", archive.archive, repairs.archive),
    Target("restore", "a restore into a node", archive.restore, repairs.archive, 1 << 13),
    Target("entries", "what an archive says, as lines", archive.entries, None, 1 << 13),
    Target("json-lines", "entries as lines of JSON", archive.lines),
    Target("firebase", "an export of Firebase", archive.firebase),
    Target("nundb", "files of NunDB", archive.files),
    Target("users", "a file of users to import", texts.users),
    Target("address", "addresses", texts.address),
    Target("setting", "settings", texts.setting),
    Target("response", "responses to the command line", texts.response),
)

TARGETS: Final = {target.name: target for target in _ROWS}
