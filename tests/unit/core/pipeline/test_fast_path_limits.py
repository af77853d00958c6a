"""The fast paths bypass ``Writer``, so each limit and each kind of write needs a decision here."""

import json
from dataclasses import fields
from typing import Any, NamedTuple
from unittest import mock

import pytest

from nuntwist.base.limits import Limits, Quota
from nuntwist.core.operations.writes.write_kinds import KINDS
from nuntwist.core.operations.writes.writer import Writer
from nuntwist.core.pipeline import fast_path, fast_path_json
from nuntwist.testing import MemoryNode, client_frame


class LimitCase(NamedTuple):
    """A value for a limit, and keys with values of which it allows the first but not the last."""

    limit: Any
    writes: list[tuple[str, Any]]


NEW_KEYS = [(f"key{number}", 1) for number in range(100)]
GROWING_VALUE = [("a", "x"), ("a", "x" * 10_000)]

ENFORCED = {
    # The transports enforce this limit for the fast paths: a value is shorter than its request.
    "max_message_bytes": [LimitCase(1_000, GROWING_VALUE)],
    "key": [LimitCase(16, [("k" * 16, 1), ("k" * 17, 1)])],
    "quota": [LimitCase(Quota(keys=5), NEW_KEYS), LimitCase(Quota(size=1_000), GROWING_VALUE)],
    "memory": [LimitCase(8_000, NEW_KEYS), LimitCase(8_000, GROWING_VALUE)],
}
"""The limits that can refuse a plain write for its key or its value."""

ENFORCED_ELSEWHERE = {
    "The pipeline divides the input of all paths into slices and turns.": (
        "early_commit output_high_water overload_advice slice_commands turn_seconds"
    ),
    "All paths share the delivery of responses and changes.": (
        "chunk_cache client_loan output_limit output_total resume_cache sends"
    ),
    "It causes backpressure, which turns off the writes of the fast paths.": "queued_writes",
    "Forwarded writes take the general path, also on the primary.": (
        "all_forward_bytes all_forwards forward_bytes forwards"
    ),
    "The fast paths are off in a database with files.": "file_bytes",
    "It limits visitors, routes and refusals, none of which take a fast path.": "rate_buckets",
    "The fast paths skip keys with a conflict or a lifetime, and the reserved keys of jobs.": (
        "arbiter_conflicts arbiters jobs presence_grace"
    ),
    "It limits watches.": "visitor_watches visitor_windows watch_total watches windows",
    "It limits listings and queries.": "index_total indexes keys_at_once",
    "It limits logins.": "failed_logins token_warning",
    "It limits snapshots.": "delta_file deltas one_partition partitions replay snapshot_commit",
}
"""The names of all other limits, under the reason why the fast paths need not read them."""

FAST_DIALECTS = {
    "set": {"classic", "json"},
    "increment": {"classic"},
    "merge": set(),
    "remove": set(),
    "check": set(),
}
"""For each kind of write, the dialects in which a fast path runs it."""


def test_each_limit_is_decided_for_the_fast_paths() -> None:
    decided = [*ENFORCED, *" ".join(ENFORCED_ELSEWHERE.values()).split()]
    names = [field.name for field in fields(Limits)]
    assert sorted(decided) == sorted(names), (
        "List each field of Limits once in this file. A check in Writer does not reach plain"
        " writes. If the limit can refuse a set or an increment, make _sets in"
        " pipeline/fast_path.py and in fast_path_json.py leave such a write to the general path,"
        " and add a case to ENFORCED. Otherwise give the reason in ENFORCED_ELSEWHERE."
    )


def test_each_kind_of_write_is_decided_for_the_fast_paths() -> None:
    assert set(FAST_DIALECTS) == set(KINDS), (
        "Give each row of KINDS a row in FAST_DIALECTS, with an empty set if only Writer runs it."
        " If a fast path runs it, also add it to the comparison with the general path, in"
        " test_fast_path.py or protocol/jsonrpc/test_values.py."
    )


def connect(node: MemoryNode, dialect: str) -> Any:
    """Create a database, and return a client that has logged in to it."""
    node.admin("create-db d t").close()
    if dialect == "json":
        return node.page("d", token="t")
    client = node.tcp()
    client.ask("use-db d t")
    return client


def encode_write(dialect: str, kind: str, key: str, value: Any) -> bytes:
    if dialect == "classic":
        return f"{kind} {key} {value}\n".encode()
    params = {"key": key}
    if "value" in KINDS[kind].takes:
        params["value"] = value
    return client_frame(json.dumps({"id": 1, "method": kind, "params": params}).encode())


@pytest.mark.parametrize("dialect", ["classic", "json"])
@pytest.mark.parametrize("kind", FAST_DIALECTS)
def test_only_the_listed_kinds_bypass_the_writer(kind: str, dialect: str) -> None:
    node = MemoryNode()
    client = connect(node, dialect)
    client.deliver(encode_write(dialect, "set", "a", 1))
    before = node.core.journal.index
    with mock.patch.object(Writer, "write", autospec=True, side_effect=Writer.write) as write:
        client.deliver(encode_write(dialect, kind, "a", 2))
    has_bypassed = node.core.journal.index > before and not write.called
    assert has_bypassed == (dialect in FAST_DIALECTS[kind])


def outcome(limits: Limits, dialect: str, chunks: list[bytes]) -> tuple[bytes, list[object]]:
    """Send input to a new node; return its responses, and the keys and values that it logs."""
    node = MemoryNode(limits=limits)
    client = connect(node, dialect)
    before = node.core.journal.index
    for chunk in chunks:
        client.deliver(chunk)
    logged = [(entry.key, entry.value) for batch in node.oplog.read(before) for entry in batch]
    return client.taken(), logged


@pytest.mark.parametrize("is_pipelined", [False, True])
@pytest.mark.parametrize(
    ("name", "case", "kind", "dialect"),
    [
        (name, case, kind, dialect)
        for name, cases in ENFORCED.items()
        for case in cases
        for kind, dialects in FAST_DIALECTS.items()
        for dialect in sorted(dialects)
        if kind != "increment" or all(isinstance(value, int) for _, value in case.writes)
    ],
)
def test_a_limit_refuses_the_same_writes_on_both_paths(
    name: str, case: LimitCase, kind: str, dialect: str, is_pipelined: bool
) -> None:
    limits = Limits(**{name: case.limit})
    requests = [encode_write(dialect, kind, key, value) for key, value in case.writes]
    chunks = [b"".join(requests)] if is_pipelined else requests
    module = fast_path if dialect == "classic" else fast_path_json
    with mock.patch.object(module, "run", lambda pipeline, session, lines, at, stop: at):
        responses, logged = outcome(limits, dialect, chunks)
    assert 0 < len(logged) < len(requests), "The case must have allowed and refused writes."
    assert outcome(limits, dialect, chunks) == (responses, logged)
