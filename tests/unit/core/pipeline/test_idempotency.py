"""A write with a sequence number runs only once. ``test_write_order`` covers their order."""

import pytest

from nuntwist.core.operations import key_expiry
from nuntwist.core.pipeline import idempotency
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.json_node import node as node


def test_a_numbered_write_runs_once(node: MemoryNode) -> None:
    page = node.page("board", session="secret")
    first = page.call("increment", key="n", once=1)
    assert page.call("increment", key="n", once=1) == first
    page.close()
    again = node.page("board", session="secret")
    assert again.call("increment", key="n", once=1) == first
    assert again.call("increment", key="n", once=2, answered=1)["value"] == 2
    assert kind(again.call("increment", key="n", once=1)) == "outcome_unknown"
    other = node.page("board", session="other")
    # The node has evicted no session, so it knows that this unknown session has never written. It
    # can therefore run the retried write safely.
    assert other.call("increment", key="n", once=5, answered=4, again=True)["value"] == 3
    assert kind(node.page("board").call("increment", key="n", once=1)) == "invalid"


def test_a_login_says_whether_writes_of_its_session_are_known(node: MemoryNode) -> None:
    first, login = node.page(), {"database": "board", "token": "tok", "session": "secret"}
    assert first.call("login", **login)["resumed"] is False
    first.call("set", key="k", value=1, once=1)
    assert node.page().call("login", **login)["resumed"] is True
    assert first.protocol.session.status.closed


def test_a_first_write_of_a_dropped_session_is_not_repeated(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nuntwist.core.pipeline.response_eviction.MAX_SESSIONS", 2)
    for name in "abc":
        node.page("board", session=name).call("increment", key="n", once=1)
    repeated = {"key": "n", "once": 1, "again": True}
    assert kind(node.page("board", session="a").call("increment", **repeated)) == "outcome_unknown"
    page = node.page("board", session="a")
    page.call("set", key="k", value=1, once=2)
    assert kind(page.call("increment", **repeated)) == "outcome_unknown"
    node.clock.advance(2_000.0)
    assert node.page("board", session="d").call("increment", **repeated)["value"] == 4


def test_a_large_table_saves_only_short_responses(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idempotency, "TABLE_BYTES", 1_000)
    long = {"operations": [{"op": "increment", "key": f"n{at}"} for at in range(600)], "once": 1}
    first, second = (node.page("board", session=name) for name in "ab")
    assert first.call("transaction", **long) == first.call("transaction", **long)
    assert "version" in second.call("transaction", **long)
    assert kind(second.call("transaction", **long)) == "outcome_unknown"
    assert [second.call("increment", key="n0", once=2)["value"] for _ in "12"] == [3, 3]
    first.call("set", key="k", value=1, once=2, answered=1)
    assert node.core.catalogue.by_name[b"board"].response_bytes < 200


@pytest.mark.many_cases
def test_a_session_keeps_nothing_of_past_requests(node: MemoryNode) -> None:
    page = node.page("board")
    for _ in range(3 * key_expiry.SPARE):
        page.call("set", key="k", value=1, ttl_ms=10**9)
    assert len(page.protocol.session.encoding.answered) < 100
    assert len(node.core.expiry._heap) <= 2 * key_expiry.SPARE


def test_the_retry_of_a_refused_write_gets_the_same_refusal(node: MemoryNode) -> None:
    page = node.page("board", session="secret")
    page.call("set", key="k", value=0)
    refused = page.call("set", key="k", value=1, if_exists=False, once=1)
    page.call("remove", key="k", once=2)
    repeated = page.call("set", key="k", value=1, if_exists=False, once=1, again=True)
    assert repeated == refused | {"data": {"kind": "conflict"}}
