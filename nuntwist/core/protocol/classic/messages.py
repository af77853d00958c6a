"""Formats the results of operations as messages of the classic dialect.

Each function takes a result and the arguments of its call, and returns the messages that precede
the closing ``ok``. The table in ``commands`` assigns these functions to the commands.
"""

import binascii
import dataclasses
import json
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime
from typing import Any

import msgspec

from nuntwist.base.log_entry import LogEntry
from nuntwist.core.protocol.calls.requests import Concern
from nuntwist.core.protocol.calls.results import (
    Authenticated,
    DatabaseState,
    LogState,
    Metrics,
    ReplicaView,
    SetState,
    Written,
)
from nuntwist.core.protocol.classic.fixed_texts import INVALID_AUTH, VALID_AUTH
from nuntwist.model.json_values import EMPTY, to_text

type Messages = Sequence[bytes]
type Show = Callable[..., Messages]


def fixed(text: bytes) -> Show:
    """Return a formatter that produces the same message for every result."""
    return lambda *_: (text + b"\n",)


def formatted(template: bytes) -> Show:
    """Return a formatter that inserts a number, or a tuple of numbers, into a ``%`` template."""
    return lambda result, *_: (template % result + b"\n",)


def names(title: bytes) -> Show:
    """Return a formatter that produces a title and a list of names, with a comma before each
    name."""
    return lambda found, *_: (b"%b %b\n" % (title, b"".join(b"," + name for name in found)),)


def _lines(title: bytes, lines: Iterable[str]) -> Messages:
    return (title + b" \n" + "".join(line + "\n" for line in lines).encode(),)


# -- keys ------------------------------------------------------------------------------------------


def value(entry: LogEntry | None, *_: object) -> Messages:
    return (b"value %b\n" % (EMPTY if entry is None else entry.value or b""),)


def value_and_version(entry: LogEntry | None, *_: object) -> Messages:
    # NunDB reports version 1 for a missing key.
    shown = (1, EMPTY) if entry is None else (entry.version, entry.value or b"")
    return (b"value-version %d %b\n" % shown,)


def plugin_value(result: Written, *_: object) -> Messages:
    return [b"value %b\n" % to_text(text.encode()) for text in result.values]


def conflicts(entries: Iterable[LogEntry], *_: object) -> Messages:
    return [entry.value or b"" for entry in entries]


# -- sessions and users ----------------------------------------------------------------------------


def authenticated(result: Authenticated, *_: object) -> Messages:
    return (VALID_AUTH if result.is_admin else INVALID_AUTH,)


def write_concern(concern: Concern | None, *_: object) -> Messages:
    if concern is None:
        return ()
    word = b"majority" if concern.majority else b"primary"
    limit = b"" if concern.milliseconds is None else b" %d" % concern.milliseconds
    return (b"write-concern %b%b\n" % (word, limit),)


def permissions(text: bytes | None, *_: object) -> Messages:
    return (b"permissions %b\n" % (EMPTY if text is None else text),)


def help_lines(lines: Sequence[str], word: bytes) -> Messages:
    return (f"help {lines[0]}\n".encode(),) if word else _lines(b"help", lines)


# -- administration --------------------------------------------------------------------------------


def backup_piece(piece: bytes, *_: object) -> Messages:
    return (b"backup-data " + binascii.b2a_base64(piece) if piece else b"backup-end\n",)


def file_chunk(chunk: bytes | None, *_: object) -> Messages:
    return (b"file-missing\n" if chunk is None else b"file-data " + binascii.b2a_base64(chunk),)


def values(title: str) -> Show:
    """Return a formatter that produces a title and the values of a ``Written``, as words."""
    return lambda result, *_: (f"{title} {' '.join(result.values)}\n".encode(),)


def missing_files(result: Written, *_: object) -> Messages:
    file_ids = [text.strip('"').encode() for text in result.values]
    return names(b"files-missing")(file_ids)


def link_state(result: Written, *_: object) -> Messages:
    return [f"link-state {text}\n".encode() for text in result.values]


def conflict_list(result: msgspec.Struct, *_: object) -> Messages:
    return (b"conflicts %b\n" % msgspec.json.encode(result),)


def set_state(result: SetState, form: bytes) -> Messages:
    if not form:
        members = "".join(f" {_member(replica)}," for replica in result.view.replicas)
        return (f"cluster-state {members}\n".encode(),)
    figures = result._asdict()
    state = dataclasses.asdict(figures.pop("view")) | figures
    state["workers"] = [worker._asdict() for worker in result.workers]
    for replica in state["replicas"]:
        index = replica.pop("index")
        epoch = replica.pop("epoch")
        replica["position"] = None if index is None else {"epoch": epoch, "index": index}
        replica["index"] = index
        received = replica.pop("heard")
        replica["last_heartbeat_ms"] = None if received is None else round(received * 1000.0)
        replica["role"] = "Secondary" if replica["role"] == "Secoundary" else replica["role"]
    return (b"cluster-state-json " + json.dumps(state).encode() + b"\n",)


def _member(replica: ReplicaView) -> str:
    # NunDB's existing client libraries know only its three roles, so report a reader node as a
    # secondary.
    role = "Secoundary" if replica.role == "Reader" else replica.role
    if replica.is_self:
        return f"{replica.address}(self):{role} "
    reached = "Connected" if replica.connected else "Disconnected"
    return f"{replica.address}({reached}):{role}"


def metrics(result: Metrics) -> Messages:
    text = (
        b"metrics-state pending_ops: %d, op_log_file_size: %d, op_log_count: %d,"
        b"replication_time_moving_avg: %.1f, get_query_time_moving_avg: %.1f\n\n"
    )
    return (text % result,)


def log_state(result: LogState) -> Messages:
    # `pending_ops` must stay first, because old versions of NunDB's metrics exporter read the first
    # number as the count of pending log entries.
    text = (
        b"oplog-state pending_ops: %d, segments: %d, bytes: %d, count: %d, first: %d, last: %d,"
        b" epoch: %d, covered: %d, writes: %b\n"
    )
    return (text % (*result[:-1], b"taken" if result.takes_writes else b"refused"),)


def debug(result: Any, word: bytes, form: bytes) -> Messages:
    if result is None:
        return ()
    if word == b"list-dbs":
        return _databases(result, form == b"json")
    if word in (b"pending-conflicts", b"pendding-conflitcts"):
        return names(b"conflitcts-list")(result)
    return _lines(word, [f"process_id: {result}"] if word == b"process-info" else result)


def _databases(databases: Sequence[DatabaseState], as_json: bool) -> Messages:
    if not as_json:
        return _lines(
            b"dbs-list", (f"{database.name} : {database.strategy}" for database in databases)
        )
    described = [dataclasses.asdict(database) for database in databases]
    for description in described:
        for name in ("last_write", "last_selected", "last_snapshot"):
            time = datetime.fromtimestamp(description[name], UTC).isoformat(timespec="milliseconds")
            description[name] = time if description[name] else None
    return (b"dbs-list-json " + json.dumps(described, ensure_ascii=False).encode() + b"\n",)
