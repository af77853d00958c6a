"""Watches of the JSON dialect: what a session may see, and how it catches up."""

import json

import pytest

from nuntwist.base.limits import Limits
from nuntwist.core.watches import catch_up
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.testing import EPOCH_2026, MemoryNode, PageConnection, client_frame
from tests.support.inputs.jwts import encode_jwt
from tests.support.memory_nodes.json_node import kind, seen, write
from tests.support.memory_nodes.json_node import node as node  # a fixture


def watching(node: MemoryNode, *patterns: str) -> PageConnection:
    page = node.page("board")
    page.call("watch", patterns=patterns)
    page.changes()
    return page


def read_again(page: PageConnection) -> None:
    page.protocol.resumeProducing()
    page.node.settle()


# -- rights ----------------------------------------------------------------------------------------


def test_the_first_state_and_a_catch_up_have_only_what_may_be_read(node: MemoryNode) -> None:
    write(node, "set-permissions all r cards/*", "set cards/1 1", "set secret 1")
    page = node.page("board")
    position = page.call("watch", patterns=["*"])["position"]
    assert seen(page) == {"cards/1": 1}
    write(node, "set cards/2 2", "set secret 2")
    again = node.page("board")
    assert again.call("watch", patterns=["*"], since=position)["reset"] is False
    assert seen(again) == seen(page) == {"cards/2": 2}


def test_databases_that_change_in_one_turn_keep_their_own_rights(node: MemoryNode) -> None:
    other = node.admin("create-db open tok", "use-db open tok")
    board = node.admin("use-db board tok", "set-permissions all r cards/*")
    node.page("open").call("watch", patterns=["*"])
    page = watching(node, "*")
    other.protocol.dataReceived(b"set cards/1 other\n")
    board.protocol.dataReceived(b"set secret 1\nset cards/1 own\n")
    node.settle()
    assert seen(page) == {"cards/1": "own"}


def test_a_pattern_finds_no_key_that_may_not_be_listed(node: MemoryNode) -> None:
    write(node, "set-permissions all r *|l cards/*", "set cards/1 1", "set link-x7 1")
    page, classic = watching(node, "*"), node.tcp()
    classic.ask("use-db board tok\nwatch *")
    write(node, "set link-x7 2")
    assert (seen(page), classic.received()) == ({}, "")
    assert [one["key"] for one in page.call("get", pattern="*")["entries"]] == ["cards/1"]
    assert kind(page.call("watch", patterns=["link-*"])) == "forbidden"
    page.call("watch", patterns=["link-x7"])
    assert seen(page) == {"link-x7": 2}


def test_a_write_reveals_nothing_that_may_not_be_read(node: MemoryNode) -> None:
    page = node.page("board")
    check = {"op": "check", "key": "$$token", "if_exists": False}
    assert kind(page.call("transaction", operations=[check])) == "forbidden"
    write(node, "set-permissions all wi *", "set votes 41")
    assert page.call("set", key="votes", value=0, if_exists=False)["data"] == {"kind": "conflict"}
    assert page.call("increment", key="votes", by=0)["value"] is None
    page.call("command", text="auth nun nun-pwd")
    assert page.call("get", key="$$token")["value"] == "<hidden>"


@pytest.mark.parametrize(("rights", "keys"), [("r *", {"a", "b", "c"}), ("r a*", {"a"})])
def test_a_change_of_rights_ends_watches_and_invalidates_positions(
    node: MemoryNode, rights: str, keys: set[str]
) -> None:
    write(node, "set-permissions all r a*,b*", "set a 1", "set b 1", "set c 1")
    page = node.page("board")
    position = page.call("watch", patterns=["*"])["position"]
    page.changes()
    page.protocol.pauseProducing()
    write(node, "set b 2", f"set-permissions all {rights}", "set b 3")
    read_again(page)
    assert [message["params"] for message in page.messages()] == [
        {"patterns": ["*"], "reason": "rights"}
    ]
    assert page.call("watch", patterns=["*"], since=position)["reset"] is True
    assert seen(page).keys() == keys


def test_a_new_token_with_the_same_rights_changes_nothing(node: MemoryNode) -> None:
    secret = "s" * 32
    write(node, f"set-signing-keys keep {secret}")
    claims = {"db": "board", "sub": "ann", "exp": EPOCH_2026 + 300, "permissions": "r cards/*"}
    page = node.page("board", encode_jwt(claims, secret))
    page.call("watch", patterns=["*"])
    response = page.call("login", database="board", token=encode_jwt(claims, secret))
    assert response["rights"] == "r cards/*"
    write(node, "set cards/1 1")
    assert seen(page) == {"cards/1": 1}


def test_a_dropped_database_ends_watches_and_positions(node: MemoryNode) -> None:
    page = node.page("board")
    position = page.call("watch", patterns=["*"])["position"]
    node.admin("drop-db board", "create-db board tok")
    assert json.loads(page.received()[0])["params"]["reason"] == "the database was dropped"
    assert node.page("board").call("watch", patterns=["*"], since=position)["reset"] is True


# -- catching up -----------------------------------------------------------------------------------


def test_a_large_state_arrives_in_chunks_while_writes_continue(node: MemoryNode) -> None:
    write(node, *(f"set k{number} {'x' * 100}" for number in range(5_000)))
    page, writer, turns = node.page("board"), node.admin("use-db board tok"), []

    def write_each_turn() -> None:
        if b'"reset"' not in page.transport.value() and len(turns) < 200:
            turns.append(len(turns))
            writer.protocol.dataReceived(b"set k0 %d\n" % turns[-1])
            node.clock.callLater(0, write_each_turn)

    page.protocol.dataReceived(
        client_frame(b'{"id":1,"method":"watch","params":{"patterns":["*"]}}')
    )
    write_each_turn()
    node.settle()
    assert 5 < len(turns) < 200
    *pages, response = page.received()
    assert max(map(len, pages)) <= 65_536
    assert [text for text in (*pages, response) if '"position"' in text] == [response]
    state = {c["key"]: c["value"] for one in pages for c in json.loads(one)["params"]["changes"]}
    assert (len(state), state["k0"]) == (5_000, turns[-1])


def test_a_large_write_reaches_its_own_watch_before_the_response(node: MemoryNode) -> None:
    page = watching(node, "*")
    page.send(
        json.dumps({"id": 7, "method": "set", "params": {"key": "k", "value": "x" * 300_000}})
    )
    chunk, end, response = page.messages()
    assert (chunk["params"]["changes"][0]["key"], response["id"]) == ("k", 7)
    assert "position" in end["params"]


def test_a_slow_reader_gets_its_written_key_and_the_response_first(
    node: MemoryNode,
) -> None:
    page, set_paused = watching(node, "*"), node.core.pipeline.session_manager.set_paused
    set_paused(page.protocol.session, True)
    write(node, *[f"set other{n} {'x' * 30_000}" for n in range(10)])
    set_paused(page.protocol.session, False)
    request = {"id": 7, "method": "set", "params": {"key": "k", "value": 1}}
    page.protocol.dataReceived(client_frame(json.dumps(request).encode()))
    node.settle()
    first, second, *_, last = page.messages()
    assert (first["params"]["changes"][0]["key"], second["id"]) == ("k", 7)
    assert "position" in last["params"]


def test_a_slow_reader_gets_the_reason_for_a_removal(node: MemoryNode) -> None:
    page = watching(node, "*")
    page.protocol.pauseProducing()
    node.page("board").call("set", key="k", value=1, ttl_ms=10)
    node.clock.advance(1.0)
    read_again(page)
    assert page.changes() == [{"key": "k", "removed": True, "reason": "expired"}]


@pytest.mark.parametrize(("keys", "total"), [(100, 1 << 30), (10_000, 300_000)])
def test_a_stalled_reader_is_disconnected_when_its_queue_exceeds_a_limit(
    monkeypatch: pytest.MonkeyPatch, keys: int, total: int
) -> None:
    monkeypatch.setattr(catch_up, "MAX_KEYS", keys)
    node = MemoryNode(limits=Limits(watch_total=total))
    node.admin("create-db board tok")
    page = watching(node, "*")
    page.protocol.pauseProducing()
    write(node, *(f"set {number:04000} 1" for number in range(101)))
    assert page.transport.aborted
    assert node.core.pipeline.subscriptions.total == 0


def test_a_listing_says_whether_there_is_more(node: MemoryNode) -> None:
    write(node, *(f"set k{number:04} {'x' * 200}" for number in range(3_000)))
    page, keys, more = node.page("board"), [""], True
    while more:
        response = page.call("get", pattern="k*", after=keys[-1], limit=2_000)
        keys += [one["key"] for one in response["entries"]]
        more = response["more"]
    assert keys[1:] == [f"k{number:04}" for number in range(3_000)]


def test_a_message_is_delivered_once_and_dropped_for_a_slow_reader(node: MemoryNode) -> None:
    page, slow = watching(node, "*", "a*", "a"), watching(node, "a")
    slow.protocol.pauseProducing()
    node.page("board").send('{"method":"publish","params":{"key":"a","value":[1,\n2]}}')
    (text,) = page.received()
    assert '"value":[1,2]' in text
    assert (slow.received(), node.core.counters.messages_dropped) == ([], 1)


def test_a_client_that_ignores_a_ping_is_closed_after_ten_seconds() -> None:
    node = MemoryNode(policy=PolicySettings(ping=25.0))
    silent, alive = node.page(), node.page()
    node.clock.advance(34.0)
    alive.deliver(client_frame(b"", 10))
    assert node.core.counters.idle_closed == 0
    node.clock.advance(2.0)
    assert [one.protocol.session.status.closed for one in (silent, alive)] == [True, False]


def test_positions_are_sent_although_writes_outpace_the_chunks(node: MemoryNode) -> None:
    page, writer = watching(node, "*"), node.admin("use-db board tok")
    writes = b"".join(b"set k%d %b\n" % (number, b"x" * 30_000) for number in range(10))

    def write_each_turn(turns: int) -> None:
        writer.protocol.dataReceived(writes)
        if turns:
            node.clock.callLater(0, write_each_turn, turns - 1)

    write_each_turn(12)
    node.settle()
    assert sum('"position"' in text for text in page.received()) > 2


def test_a_client_whose_watch_was_refused_is_notified_of_new_rights(node: MemoryNode) -> None:
    write(node, "set-permissions all r other")
    page = watching(node, "k")
    write(node, "set-permissions all r k")
    assert [message["params"] for message in page.messages()] == [
        {"patterns": [], "reason": "rights"}
    ]
