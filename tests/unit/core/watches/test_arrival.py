"""Many clients that start the same watch share the work of sending its first state."""

from typing import Any
from unittest.mock import Mock

import pytest

from nuntwist.core.protocol.jsonrpc import queries
from nuntwist.core.watches import catch_up, chunk_cache
from nuntwist.model.json_values import encode_entry
from nuntwist.model.queries import window
from tests.support.memory_nodes.busy_node import send, visitor_at
from tests.support.memory_nodes.rules import Site

RULES = """
[keys."cards/{id}"]
list = "anyone"
order_by = ["votes"]
"""
TOP = {"pattern": "cards/*", "order_by": "votes", "reverse": True, "limit": 2}


def arrive(site: Site, query: dict[str, Any]) -> list[Any]:
    """Start a watch on a new client, and return the messages that the client receives."""
    page = visitor_at(site.node, "10.0.0.1", "user")
    send(page, "watch", query=query)
    site.node.settle()
    return page.messages()


@pytest.mark.parametrize("size", [1, catch_up.WINDOW_BYTES])
@pytest.mark.parametrize("query", [TOP, {"pattern": "cards/*", "count": True}])
def test_later_clients_get_the_same_messages_as_the_first(query: dict[str, Any], size: int) -> None:
    site = Site(RULES)
    site.set({f"cards/{votes}": {"votes": votes, "text": "x" * size} for votes in range(3)})
    *first, _ = arrive(site, query)
    assert first
    for _ in range(2):
        assert arrive(site, query)[:-1] == first


def test_the_first_state_is_encoded_once_for_each_change(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(RULES)
    arrive(site, TOP)
    encode = Mock(wraps=encode_entry)
    for module in (window, chunk_cache):
        monkeypatch.setattr(module, "encode_entry", encode)
    for text in ("old", "new"):
        site.set({"cards/1": {"votes": 1, "text": text}})
        for _ in range(3):
            state, _ = arrive(site, TOP)
            assert state["params"]["changes"][0]["value"]["text"] == text
    assert encode.call_count == 2


def test_a_limited_number_of_short_queries_is_cached() -> None:
    first = queries.query_with("a*", b'{"from":"b"}')
    assert queries.query_with("a*", b'{"from":"b"}') is first
    assert queries.query_with("a*", b'{"to":"b"}') != first
    for number in range(queries.CACHED_QUERIES):
        queries.query_with(f"cached/{number}/*", b"{}")
    assert queries.query_with("a*", b'{"from":"b"}') is not first
    long = b'{"from":"%b"}' % (b"b" * queries.MAX_CACHED_BYTES)
    assert queries.query_with("a*", long) is not queries.query_with("a*", long)
