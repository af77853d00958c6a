"""A write that is retried after hours is applied if it has not run, and never runs twice."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec import msgpack

from nuntwist.cluster.forwarding.requests import decode_call, encode_call
from nuntwist.database import expired_sessions
from nuntwist.pipeline import idempotency, response_expiry
from nuntwist.protocol.calls.requests import Numbering, Write
from nuntwist.protocol.jsonrpc.methods import write_call
from nuntwist.storage.files import MemoryFiles
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.json_node import node as node
from tests.support.memory_nodes.restarts import killed, snapshot, start
from tests.support.memory_nodes.rules import Site

UNKNOWN = "outcome_unknown"
before_and_after_expiry = pytest.mark.parametrize("minutes", [45, 120])


def wait(node: MemoryNode, minutes: int) -> None:
    node.clock.advance(minutes * 60)
    node.settle()


def write(node: MemoryNode, sessions: str) -> None:
    for name in sessions:
        node.page("board", session=name).call("increment", key="n", once=1)


def retry(page: PageConnection, minutes: int, once: int = 1) -> Any:
    """Retry an increment; return the new value, or the kind of the error."""
    result = page.call("increment", key="n", once=once, again=True, age_ms=minutes * 60_000)
    return result.get("value") or kind(result)


@before_and_after_expiry
def test_only_a_write_that_never_arrived_is_applied(node: MemoryNode, minutes: int) -> None:
    write(node, "a")
    wait(node, minutes)
    page = node.page("board", session="a")
    assert retry(page, minutes) == (1 if minutes < 60 else UNKNOWN)
    assert retry(page, minutes, once=2) == 2
    assert retry(node.page("board", session="new"), minutes) == 3
    assert kind(page.call("increment", key="n", once=3, age_ms=1)) == "invalid"


@before_and_after_expiry
def test_an_eviction_affects_only_earlier_writes(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch, minutes: int
) -> None:
    monkeypatch.setattr(idempotency, "MAX_SESSIONS", 2)
    write(node, "abc")
    wait(node, minutes)
    assert retry(node.page("board", session="a"), minutes) == UNKNOWN
    assert retry(node.page("board", session="later"), minutes - 10) == 4


@before_and_after_expiry
def test_the_evictions_of_a_visitor_affect_no_other_user(minutes: int) -> None:
    site = Site('[keys.n]\nread = "anyone"\nwrite = "anyone"')
    count = idempotency.OF_VISITOR + 1
    for number in range(count):
        page = site.visitor("ann", session=str(number))
        page.call("increment", key="n", once=1)
        page.close()
    wait(site.node, minutes)
    assert retry(site.visitor("ann", session="0"), minutes) == UNKNOWN
    assert retry(site.visitor("bob", session="0"), minutes) == count + 1


@before_and_after_expiry
def test_a_restore_affects_only_earlier_writes(node: MemoryNode, minutes: int) -> None:
    write(node, "a")
    archive = backup(node, "board")
    assert restore(node.admin("drop-db board"), archive)[-1] == "ok "
    wait(node, minutes)
    assert retry(node.page("board", session="a"), minutes) == UNKNOWN
    assert retry(node.page("board", session="later"), minutes - 10) == 2


def test_a_write_whose_record_was_removed_does_not_run_again(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(expired_sessions, "CHUNK_RECORDS", 1)
    monkeypatch.setattr(expired_sessions, "FULL_CHUNKS", 1)
    for name in "abc":
        write(node, name)
        wait(node, 120)
    assert retry(node.page("board", session="a"), 360) == UNKNOWN
    assert retry(node.page("board", session="later"), 100) == 4


@pytest.mark.parametrize("is_upgrade", [False, True])
def test_a_new_primary_trusts_the_records_unless_version_1_3_wrote_them(
    monkeypatch: pytest.MonkeyPatch, is_upgrade: bool
) -> None:
    files = MemoryFiles()
    first = start(files)
    first.admin("create-db board tok")
    write(first, "a")
    with monkeypatch.context() as patch:
        if is_upgrade:
            patch.setattr(response_expiry, "CHUNK_VERSION", 0)
        wait(first, 120)
    snapshot(first)
    second = start(killed(files))
    wait(second, 120)
    second.node.response_expiry.become_primary()
    assert retry(second.page("board", session="b"), 120) == (UNKNOWN if is_upgrade else 2)
    write(second, "c")
    wait(second, 120)
    assert retry(second.page("board", session="d"), 240) == (UNKNOWN if is_upgrade else 4)


def test_a_primary_that_ignores_the_age_refuses_a_forwarded_late_retry(node: MemoryNode) -> None:
    dispatcher = node.node.pipeline.dispatcher
    numbering = Numbering(once=1, again=True, age_ms=2_000_000)
    call = write_call(Write("json", "increment", b"n"), numbering)
    encoded = encode_call(call, dispatcher.operations["write"])
    complete = decode_call(encoded)
    assert complete is not None
    assert complete.numbering == numbering
    without_last_field = decode_call(msgpack.encode(msgpack.decode(encoded)[:-1]))
    assert without_last_field is not None
    session = node.page("board", session="a").protocol.session
    assert dispatcher.outcome(session, without_last_field) == idempotency.UNKNOWN
