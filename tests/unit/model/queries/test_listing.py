"""A long key listing is sorted, shows the keys as of its start, and delays no other client."""

from collections.abc import Iterator, Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import REMOVE, SET, LogEntry
from nuntwist.model.access.permissions import matches
from nuntwist.model.database import StoredDatabase
from nuntwist.model.queries import listing
from nuntwist.model.queries.listing import Listing
from nuntwist.testing import Connection, FrameConnection, LineConnection, MemoryNode
from tests.support.memory_nodes.faulty import LateOplog

COUNT = 300
NO_DATABASE = "error no-db-selected\nerror error no-db-selected\n \n"


@pytest.fixture(autouse=True, scope="module")
def _small_slices() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(listing, "SLICE", 7)
        yield


# -- the Listing class --


class Model:
    """A database whose keys are set and removed in the same way as by the write pipeline."""

    def __init__(self, keys: Sequence[bytes]) -> None:
        self.database = StoredDatabase(1, b"d", b"none")
        self.index = 0
        for key in keys:
            self.set(key)

    def set(self, key: bytes) -> None:
        self.index += 1
        self.database.store(LogEntry(b"v", 0, self.index, self.index, SET, 1, key))

    def remove(self, key: bytes, durable: bool) -> None:
        self.index += 1
        op = LogEntry(None, -1, self.index, self.index, REMOVE, 1, key)
        self.database.store(op)
        if durable:
            self.database.purge(op)

    def listed(self) -> set[bytes]:
        return {op.key for shard in self.database.shards for op in shard.values() if op.value}


KEYS = st.one_of(
    st.integers(0, 60).map(lambda number: b"k%d" % number),
    st.sampled_from([b"$$token", b"$connections", b"$$user_a", "é".encode(), b"a,b", b"\x00"]),
)
CHANGES = st.lists(st.tuples(st.sampled_from(["set", "remove", "purge"]), KEYS), max_size=60)
PATTERNS = st.sampled_from([b"", b"*", b"k*", b"*1", b"2", b"$*", b"nothing", "é".encode()])


@given(
    keys=st.lists(KEYS, max_size=80),
    changes=CHANGES,
    a_step=st.integers(1, 6),
    pattern=PATTERNS,
    hidden=st.booleans(),
)
def test_a_listing_returns_the_keys_that_existed_when_it_began(
    keys: list[bytes],
    changes: list[tuple[str, bytes]],
    a_step: int,
    pattern: bytes,
    hidden: bool,
) -> None:
    model = Model(keys)
    model.remove(b"gone", durable=False)
    expected = sorted(
        key
        for key in model.listed()
        if (hidden or not key.startswith(b"$$")) and (not pattern or matches(pattern, key))
    )
    listing = Listing(model.database, pattern, hidden)
    found = b""
    for piece in listing.pieces():
        if piece is not None:
            found += piece
        for what, key in [changes.pop() for _ in range(min(a_step, len(changes)))]:
            if what == "set":
                model.set(key)
            else:
                model.remove(key, what == "purge")
    assert found == b"".join(b"," + key for key in expected)
    assert listing.length == len(found)
    assert not model.database.key_index.followers


@given(st.lists(st.binary(max_size=5), max_size=400))
def test_arbitrary_keys_are_listed_in_sorted_order(keys: list[bytes]) -> None:
    model = Model(keys)
    pieces = [piece for piece in Listing(model.database, b"", True).pieces() if piece is not None]
    assert b"".join(pieces) == b"".join(b"," + key for key in sorted(set(keys)))


def test_the_total_length_is_known_when_the_first_chunk_is_ready() -> None:
    model = Model([b"key%d" % number for number in range(COUNT)])
    listing = Listing(model.database, b"", False)
    total = sum(len(b",key%d" % number) for number in range(COUNT))
    seen = 0
    for piece in listing.pieces():
        if piece is not None:
            assert listing.length == total
            seen += len(piece)
    assert seen == total


def test_closing_an_unfinished_listing_detaches_it_from_the_key_index() -> None:
    model = Model([b"key%d" % number for number in range(COUNT)])
    listing = Listing(model.database, b"", False)
    pieces = listing.pieces()
    next(pieces)
    assert len(model.database.key_index.followers) == 1
    listing.close()
    listing.close()
    assert not model.database.key_index.followers
    model.set(b"new")


# -- over connections --


@pytest.fixture
def node() -> MemoryNode:
    return filled(MemoryNode(limits=Limits(keys_at_once=50)))


def filled(node: MemoryNode) -> MemoryNode:
    admin = node.admin("create-db d t", "create-db small t", "use-db d t")
    admin.send("\n".join(f"set key{number:03} 1" for number in range(COUNT)))
    assert admin.received() == "ok \n" * COUNT
    admin.close()
    return node


ALL = "".join(f",key{number:03}" for number in range(COUNT))
PLAIN = f"keys ,$connections{ALL}\n"


def selected(node: MemoryNode, *commands: str) -> LineConnection:
    client = node.tcp()
    client.send("\n".join(["use-db d t", *commands]))
    client.received()
    return client


def turn(node: MemoryNode) -> bool:
    """Run the calls that are due, but not those that they schedule. Return whether any ran."""
    calls = [c for c in node.clock.getDelayedCalls() if c.time <= node.clock.seconds()]
    for call in sorted(calls, key=lambda call: call.time):
        if call.active():
            call.cancel()
            call.function(*call.args, **call.kwargs)
    return bool(calls)


@pytest.mark.parametrize(
    ("command", "listed"),
    [
        ("keys", PLAIN),
        ("ls", PLAIN),
        ("keys *", PLAIN),
        ("keys key00*", "keys " + "".join(f",key{n:03}" for n in range(10)) + "\n"),
        ("keys *99", "keys ,key099,key199,key299\n"),
        ("keys y29", "keys " + "".join(f",key{n:03}" for n in range(290, 300)) + "\n"),
        ("keys nothing", "keys \n"),
        ("keys $$*", "keys \n"),
        ("keys token", "keys \n"),
    ],
)
def test_a_listing_returns_the_matching_keys_over_tcp_websocket_and_http(
    node: MemoryNode, command: str, listed: str
) -> None:
    assert selected(node).ask(command) == listed + "ok \n"
    framed = node.ws()
    framed.ask("use-db d t")
    assert framed.ask(command) == [listed, "ok \n"]
    response = node.post(f"use-db d t; {command}; ping")
    assert response == f"empty;{listed};pong\n"
    assert not node.core.catalogue.by_name[b"d"].key_index.followers


def test_an_admin_sees_hidden_keys(node: MemoryNode) -> None:
    admin = node.admin("use-db d t")
    assert admin.ask("keys") == f"keys ,$$token,$connections{ALL}\nok \n"
    assert admin.ask("rp 7 keys $$*") == "keys ,$$token\nok \n"


def test_a_listing_runs_in_slices_and_other_clients_are_served_in_between(node: MemoryNode) -> None:
    client, other = selected(node), selected(node)
    small = node.tcp()
    small.ask("use-db small t")
    client.protocol.dataReceived(b"keys\nping\n")
    received, turns = "", 0
    while not received.endswith("pong\nok \n"):
        other.protocol.dataReceived(b"set key000 %d\n" % turns)
        small.protocol.dataReceived(b"keys\n")
        assert turn(node)
        received += client.received()
        assert other.received() == "ok \n"
        assert small.received() == "keys ,$connections\nok \n"
        turns += 1
    assert turns > 50
    assert received == PLAIN + "ok \npong\nok \n"


def test_writes_of_other_clients_continue_and_do_not_appear_in_the_listing(
    node: MemoryNode,
) -> None:
    client, other = selected(node), selected(node)
    client.protocol.dataReceived(b"keys\n")
    number = 0
    received = ""
    while not received.endswith("ok \n"):
        other.protocol.dataReceived(b"set new%d 1\nremove key%03d\n" % (number, number % COUNT))
        number += 1
        turn(node)
        received += client.received()
    assert received == PLAIN + "ok \n"
    assert "new0," in client.ask("keys")
    assert number > 50


def test_concurrent_listings_each_return_their_own_keys(node: MemoryNode) -> None:
    first, second = selected(node), node.ws()
    second.ask("use-db d t")
    first.protocol.dataReceived(b"keys\nkeys\n")
    second.send("keys key29*")
    listed = "".join(f",key{n:03}" for n in range(290, 300))
    assert second.received() == [f"keys {listed}\n", "ok \n"]
    assert first.received() == (PLAIN + "ok \n") * 2


def listing_begun(node: MemoryNode, client: Connection) -> bytes:
    """Request a listing, run turns until its first bytes are sent, and return them."""
    client.protocol.dataReceived(b"keys\n")
    sent = b""
    while not sent:
        assert turn(node)
        sent = client.taken()
    return sent


def test_events_and_responses_wait_for_the_end_of_a_listing_that_is_being_sent(
    node: MemoryNode,
) -> None:
    client, other = selected(node, "watch key001"), selected(node)
    sent = listing_begun(node, client)
    other.protocol.dataReceived(b"set key001 a\nset key001 b\n")
    client.protocol.dataReceived(b"get key001\nping\n")
    node.settle()
    sent += client.taken()
    assert sent.decode() == (
        PLAIN
        + "ok \n"
        + "changed key001 a\nchanged-version key001 1 a\n"
        + "changed key001 b\nchanged-version key001 2 b\n"
        + "value b\nok \npong\nok \n"
    )


def test_an_event_does_not_overtake_an_earlier_listing(node: MemoryNode) -> None:
    client, other = selected(node, "watch key001"), selected(node)
    client.protocol.dataReceived(b"keys\n")
    turn(node)
    other.protocol.dataReceived(b"remove key001\n")
    node.settle()
    assert client.received() == PLAIN + "ok \nremoved key001\n"


def test_events_are_not_inserted_into_the_websocket_frame_of_a_listing(node: MemoryNode) -> None:
    client, other = node.ws(), selected(node)
    client.ask("use-db d t")
    client.ask("watch key001")
    client.send("keys")
    assert client.received() == [PLAIN, "ok \n"]
    client.protocol.dataReceived(b"\x81\x84\0\0\0\0keys")
    for _ in range(150):
        other.protocol.dataReceived(b"set key001 a\n")
        turn(node)
    node.settle()
    texts = client.received()
    assert texts.count(PLAIN) == 1
    assert texts.count("changed key001 a\n") == 150
    assert set(texts[0::1]) - {PLAIN, "ok \n", "changed key001 a\n"} == {
        f"changed-version key001 {number} a\n" for number in range(1, 151)
    }


def test_a_disconnection_cancels_the_listing_and_the_commands_behind_it(node: MemoryNode) -> None:
    database = node.core.catalogue.by_name[b"d"]
    client = selected(node)
    client.protocol.dataReceived(b"keys\nset never 1\n")
    for _ in range(10):
        turn(node)
    assert len(database.key_index.followers) == 1
    client.close()
    assert not database.key_index.followers
    client = selected(node)
    listing_begun(node, client)
    client.close()
    node.settle()
    assert node.clock.getDelayedCalls() == []
    assert selected(node).ask("get never") == "value <Empty>\nok \n"


def test_a_websocket_disconnection_cancels_the_listing(node: MemoryNode) -> None:
    client = node.ws()
    client.ask("use-db d t")
    client.protocol.dataReceived(b"\x81\x84\0\0\0\0keys")
    for _ in range(10):
        turn(node)
    client.close()
    node.settle()
    assert not node.core.catalogue.by_name[b"d"].key_index.followers
    assert node.timers() == []


def test_a_listing_pauses_while_its_transport_is_paused(node: MemoryNode) -> None:
    client = selected(node)
    producer = client.transport.producer
    sent = listing_begun(node, client)
    producer.pauseProducing()
    node.settle()
    assert len(client.taken()) < 200
    assert node.clock.getDelayedCalls() == []
    producer.resumeProducing()
    turn(node)
    producer.pauseProducing()
    node.settle()
    some = client.taken()
    producer.resumeProducing()
    node.settle()
    assert len(sent + some) < len(PLAIN)
    client.taken()
    assert client.ask("ping") == "pong\nok \n"


def test_no_output_is_lost_when_the_transport_pauses_repeatedly(node: MemoryNode) -> None:
    client, other = selected(node, "watch key001"), selected(node)
    producer = client.transport.producer
    client.protocol.dataReceived(b"keys\nping\n")
    received, number = b"", 0
    while b"pong" not in received:
        number += 1
        producer.pauseProducing()
        node.settle()
        received += client.taken()
        if number == 60:
            other.ask("set key001 a")
        producer.resumeProducing()
        turn(node)
        assert number < 1_000
    assert received.count(b"changed key001 a\n") == 1
    assert PLAIN.encode() in received
    assert len(received) == len(
        PLAIN + "ok \npong\nok \n" + "changed key001 a\nchanged-version key001 1 a\n"
    )


def test_the_header_of_a_long_websocket_frame_has_the_exact_length() -> None:
    node = filled(MemoryNode(limits=Limits(keys_at_once=50)))
    long = selected(node)
    long.send("\n".join(f"set {'é' * 50}{number} 1" for number in range(700)))
    client = node.ws()
    client.ask("use-db d t")
    client.deliver(b"\x81\x84\0\0\0\0keys")
    (opcode, payload), closing = client.received_frames()
    assert opcode == 1
    assert closing == (1, b"ok \n")
    assert len(payload) > 65_536
    assert payload.decode().count(",") == COUNT + 701
    assert client._buffer == b""


def test_a_listing_completes_if_its_database_is_dropped_midway(node: MemoryNode) -> None:
    client, admin = selected(node), node.admin()
    sent = listing_begun(node, client)
    admin.send("drop-db d")
    assert admin.received() == "drop-db success\nok \n"
    assert (sent + client.taken()).decode() == PLAIN + "ok \n"
    assert client.ask("get key001").startswith("error no-db-selected\n")


def test_a_paused_listing_of_a_dropped_database_does_not_cause_a_busy_loop(
    node: MemoryNode,
) -> None:
    client, admin = selected(node), node.admin()
    client.protocol.dataReceived(b"keys\n")
    turn(node)
    client.transport.producer.pauseProducing()
    for _ in range(5):
        turn(node)
    admin.protocol.dataReceived(b"drop-db d\n")
    turns = 0
    while turn(node) and turns < 1_000:
        turns += 1
    client.close()
    node.settle()
    assert turns < 1_000


def test_a_listing_waits_until_the_writes_that_it_shows_are_durable() -> None:
    oplog = LateOplog()
    node = filled(MemoryNode(oplog, limits=Limits(keys_at_once=50)))
    client, other = selected(node), selected(node)
    oplog.hold()
    other.send("set new 1")
    client.send("keys\nping")
    assert client.received() == other.received() == ""
    oplog.flush()
    node.settle()
    assert other.received() == "ok \n"
    assert client.received() == PLAIN.replace("\n", ",new\nok \npong\nok \n")


def test_a_listing_follows_the_held_response_to_an_earlier_write() -> None:
    oplog = LateOplog()
    node = filled(MemoryNode(oplog, limits=Limits(keys_at_once=50)))
    client = selected(node)
    oplog.hold()
    client.send("set new 1\nkeys")
    assert client.received() == ""
    oplog.flush()
    node.settle()
    assert client.received() == "ok \n" + PLAIN.replace("\n", ",new\nok \n")


def test_a_listing_fails_if_its_database_is_dropped_before_it_starts(node: MemoryNode) -> None:
    client, admin = selected(node), node.admin()
    client.transport.producer.pauseProducing()
    client.protocol.dataReceived(b"keys\nping\n")
    client.transport.producer.resumeProducing()
    client.protocol.dataReceived(b"ping\n")
    client.transport.producer.pauseProducing()
    node.settle()
    admin.send("drop-db d")
    client.transport.producer.resumeProducing()
    node.settle()
    assert client.received() == NO_DATABASE + "pong\nok \npong\nok \n"


def test_a_websocket_client_receives_a_listing_as_one_frame(node: MemoryNode) -> None:
    client = node.ws()
    assert isinstance(client, FrameConnection)
    client.ask("use-db d t")
    client.send("keys;ping")
    assert client.received() == [PLAIN, "ok \n", "pong\n", "ok \n"]
