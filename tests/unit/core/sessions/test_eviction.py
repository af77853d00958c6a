"""Which connections are closed when the memory that all clients share is exhausted."""

import pytest

from nuntwist.base.limits import Limits
from nuntwist.core.sessions.eviction import ADMIN, TOKEN, VISITOR, MemoryOwner, victims
from nuntwist.core.sessions.input import Reason
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.testing import Connection, MemoryNode, client_frame
from tests.support.memory_nodes.busy_node import call, visitor_at
from tests.support.memory_nodes.rules import Site

RULES = '[keys."cards/{id}"]\nlist = "anyone"'


def test_victims_are_chosen_by_rank_then_address_then_user_then_size() -> None:
    connections = {
        "admin": (MemoryOwner(ADMIN, "a"), 9_000),
        "token": (MemoryOwner(TOKEN, "a"), 8_000),
        "large": (MemoryOwner(VISITOR, "b", "x"), 540),
        "other user": (MemoryOwner(VISITOR, "c", "y"), 350),
        "small": (MemoryOwner(VISITOR, "c", "z"), 200),
        "less small": (MemoryOwner(VISITOR, "c", "z"), 250),
    }
    sizes = {name: size for name, (_, size) in connections.items()}
    total = sum(sizes.values())

    def closed(limit: int) -> list[str]:
        return list(victims(sizes, total, limit, lambda name: connections[name][0]))

    assert closed(0) == ["less small", "other user", "large", "small", "token", "admin"]
    assert closed(total - 1) == ["less small", "other user"]


def test_many_small_connections_of_one_address_do_not_block_other_watchers() -> None:
    site = Site(RULES, MemoryNode(limits=Limits(watch_total=200_000)))
    crowd = [visitor_at(site.node, "10.0.0.1", f"user{n}") for n in range(60)]
    for page in crowd:
        call(page, "watch", query={"pattern": "cards/*", "limit": 20})
    attackers = [visitor_at(site.node, "10.0.1.1", f"eve{n % 6}") for n in range(80)]
    for n, page in enumerate(attackers):
        page.call("watch", query={"pattern": "cards/*", "count": True, "from": f"{n:x<2000}"})
    assert site.node.core.counters.watches_refused
    for page in (site.admin, site.back_end, visitor_at(site.node, "10.0.2.1", "ann")):
        assert "window" in call(page, "watch", query={"pattern": "cards/*", "from": "x" * 3_000})
    assert any(page.closed for page in attackers)
    assert not any(page.closed for page in crowd)


def test_the_growth_of_an_open_window_counts_towards_the_limit() -> None:
    site = Site(RULES, MemoryNode(limits=Limits(watch_total=100_000)))
    page = visitor_at(site.node, "10.0.1.1", "eve")
    for n in range(10):
        assert "window" in call(page, "watch", query={"pattern": "cards/*", "from": f"a{n}"})
    site.set({f"cards/{n}": n for n in range(100)})
    assert page.closed
    assert site.node.core.pipeline.subscriptions.total == 0


def test_long_requests_that_wait_for_their_turn_count_as_input() -> None:
    site = Site(RULES, MemoryNode(policy=PolicySettings(input_total=250_000)))
    memory, request = site.node.policy.input_memory, client_frame(b" " * 100_000 + b"{}")
    pages = [visitor_at(site.node, "10.0.1.1", "eve") for _ in range(4)]
    for page in pages:
        page.protocol.session.input.block(Reason.CALL)
        page.deliver(request[:-1])
        page.deliver(request[-1:])
    assert sum(page.closed for page in pages) == 2
    for page in pages:
        page.protocol.session.input.unblock(Reason.CALL)
        site.node.core.pipeline.scheduler.enqueue(page.protocol.session)
    site.node.settle()
    assert memory.total == 0


def throttled() -> MemoryNode:
    """Return a node that delays each further login from the test's address."""
    node = MemoryNode(policy=PolicySettings(input_total=250_000))
    node.tcp().send("auth a b\n" * 11)
    return node


def test_commands_that_wait_behind_a_login_count_as_input() -> None:
    node = throttled()
    clients = [node.tcp() for _ in range(4)]
    for client in clients:
        client.send("auth a b\n" + "ab\n" * 2_000)
    assert sum(client.closed for client in clients) == 2


def test_the_body_of_a_post_counts_as_input_until_its_response_is_sent() -> None:
    node, body = throttled(), b"auth a b;ping" + b" " * 100_000
    clients = [Connection(node, node.site) for _ in range(4)]
    for client in clients:
        client.deliver(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % len(body))
        client.deliver(body)
    assert sum(client.closed for client in clients) == 2
    node.clock.advance(59.0)
    assert sum(b"pong" in client.taken() for client in clients) == 2
    assert node.policy.input_memory.total == 0


@pytest.mark.parametrize("is_http", [True, False])
def test_unread_responses_in_a_transport_buffer_count_towards_the_limit(is_http: bool) -> None:
    node = MemoryNode(policy=PolicySettings(unread_total=250_000))
    clients = [Connection(node, node.site) if is_http else node.page() for _ in range(4)]
    for client in clients:
        vars(client.transport)["dataBuffer"] = bytes(100_000)
        client.protocol.pauseProducing()
    node.settle()
    assert sum(client.closed for client in clients) == node.core.counters.unread_closed == 2
    for client in clients:
        if not client.closed:
            client.protocol.resumeProducing()
    assert node.policy.output_memory.total == 0
