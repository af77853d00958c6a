"""The limits for writes on the primary also apply to forwarded writes."""

import json
import random
import re
from itertools import count

import pytest

from nuntwist.base.limits import Limits, Quota
from nuntwist.testing import PageConnection, client_frame
from tests.support.memory_sets.forwarding_set import at, formed, responses, rest
from tests.support.memory_sets.memory_set import MemorySet

BIG = 300_000
FAILING = {
    "set": {"key": "big", "value": 1, "if_exists": False},
    "transaction": {"operations": [{"op": "check", "key": "big", "if_exists": False}]},
}


def attack(place: int, method: str, calls: int = 40) -> tuple[MemorySet, PageConnection]:
    """Send one valid write and then many failing writes, whose errors each contain a large
    value."""
    nodes = formed()
    assert responses(nodes, at(nodes, 1), f"set big {'x' * BIG}") == "ok \n"
    page = nodes.nodes[place].page("d", "t")
    messages = [{"id": 0, "method": "increment", "params": {"key": "n"}}]
    messages += [{"id": n, "method": method, "params": FAILING[method]} for n in range(1, calls)]
    page.protocol.dataReceived(b"".join(client_frame(json.dumps(m).encode()) for m in messages))
    return nodes, page


@pytest.mark.parametrize("method", FAILING)
@pytest.mark.parametrize("place", [1, 2], ids=["primary", "secondary"])
def test_large_refusals_are_not_logged_and_do_not_delay_others(place: int, method: str) -> None:
    nodes, page = attack(place, method)
    logged = nodes.nodes[1].oplog.size
    assert responses(nodes, at(nodes, place), "set other 1", 0.02) == "ok \n"
    nodes.run(1.0)
    first, *refused = page.messages()
    assert first["result"]["value"] == 1
    assert [one["id"] for one in refused] == list(range(1, 40))
    assert {len(one["error"]["data"]["value"]) for one in refused} == {BIG}
    assert nodes.nodes[1].oplog.size - logged < 10_000


def test_a_writer_is_not_starved_by_many_sessions_whose_writes_keep_failing() -> None:
    # With this low output limit, one error fills a whole response, so the primary runs only the
    # first call of each forwarded request.
    nodes = formed(MemorySet(limits=Limits(output_high_water=1_000)))
    assert responses(nodes, at(nodes, 1), f"set big {'x' * 2_000}") == "ok \n"
    writer, pages = at(nodes, 2), [nodes.nodes[2].page("d", "t") for _ in range(50)]
    failing = json.dumps({"id": 1, "method": "transaction", "params": FAILING["transaction"]})
    for page in pages:
        page.protocol.dataReceived(client_frame(failing.encode()) * 256)
    nodes.run(0.02)
    for page in pages:
        page.messages()
    refused = 0
    for number in range(3):
        writer.send(f"set other {number}")
        before = refused
        while not writer.transport.value():
            nodes.run(0.001)
            refused += sum(len(page.messages()) for page in pages)
            # A few writes of each failing session may run before the writer's, but not all of them.
            assert refused - before <= 3 * len(pages)
        assert writer.received() == "ok \n"
    assert 0 < refused < 256 * len(pages)


def test_no_responses_accumulate_for_a_client_that_does_not_read() -> None:
    nodes, page = attack(2, "set", 256)
    page.protocol.pauseProducing()
    nodes.run(1.0)
    assert not page.closed
    assert len(page.transport.value()) < 2 * BIG
    assert nodes.members[2].services.forwarding.forwarder.pending == 0


def test_a_busy_primary_runs_the_beginning_of_a_request_and_the_rest_follows_in_order() -> None:
    nodes = formed()
    # Each reading of the clock advances it by 1 ms, so the primary uses up its time slice after a
    # few commands.
    ticks = count()
    nodes.nodes[1].node.core.pipeline.scheduler.seconds = lambda: next(ticks) / 1000.0
    clients = [at(nodes, place) for place in (2, 2, 3)]
    for number, client in enumerate(clients):
        client.send("\n".join(f"set-safe k{number} {n} {n}" for n in range(100)))
    nodes.run(0.006)
    assert 0 < clients[0].transport.value().count(b"ok") < 100
    nodes.run(1.0)
    assert [client.received() for client in clients] == ["ok \n" * 100] * 3
    assert clients[0].ask("get-safe k0") == "value-version 100 99\nok \n"


def hostile_line(rng: random.Random) -> bytes:
    """Return a write command that is likely to be malformed, forbidden or over a limit."""
    key = rng.choice(["k", "n", "other", "$x", "$$token", "k" * 50, "a*", "", "k1", "k2", "k3"])
    value = rng.choice(["1", "x" * 300, "x" * 700, "{", '{"a":1}', "9" * 30, "[" * 100])
    word = rng.choice(["set", "set-safe", "increment", "remove", "merge", "replicate d", "get"])
    line = f"{word} {key} {value}"
    if rng.random() < 0.1:
        return line.encode() + rng.randbytes(4).replace(b"\n", b"")
    return line.encode()


def hostile_message(rng: random.Random) -> bytes:
    method, _, rest = hostile_line(rng).partition(b" ")
    key, _, value = rest.partition(b" ")
    more = rng.choice([b"", b',"if_exists":false', b',"ttl_ms":-1', b',"ephemeral":true'])
    value = b'"%b"' % value if value.startswith(b"x") else value
    return b'{"id":1,"method":"%b","params":{"key":"%b","value":%b%b}}' % (method, key, value, more)


@pytest.mark.parametrize("is_json", [False, True], ids=["classic", "json"])
def test_a_secondary_responds_to_hostile_writes_as_the_primary_does(is_json: bool) -> None:
    received = []
    for place in (1, 2):
        nodes = formed(MemorySet(limits=Limits(max_message_bytes=600, key=40, quota=Quota(5, 900))))
        nodes.nodes[1].admin("use-db d t", "set-permissions all rwix k*,n*")
        nodes.run(0.1)
        rng, client = random.Random(1), nodes.nodes[place].tcp()
        lines = [(hostile_message if is_json else hostile_line)(rng) for _ in range(600)]
        login = b'hello v1\n{"method":"login","params":{"database":"d","token":"t"}}'
        client.deliver(b"\n".join([login if is_json else b"use-db d t", *lines, b""]))
        received.append(re.sub(r'"version":"[^"]*"', "", rest(nodes, client)))
        assert nodes.primary() == 1
    assert received[0] == received[1]
    assert all(word in received[0] for word in ("too long", "quota", "permission denied"))
