"""Syncs between sites, and what a site does with messages that break the protocol."""

from typing import Any

import pytest
from msgspec import msgpack

from nuntwist.base.limits import Limits
from nuntwist.core.watches.resume import BLOCK
from nuntwist.errors import CommandError
from nuntwist.features.links import exchange, sync
from nuntwist.features.links.crdt import CrdtEntry, CrdtKind
from nuntwist.features.links.messages import (
    Chunk,
    Finish,
    LinkEnded,
    Row,
    SiteHello,
    SitePosition,
    Start,
    decode,
    frame,
    parse_frame,
)
from nuntwist.features.links.site import Site
from nuntwist.testing import PageConnection
from tests.support.memory_sets.sites import MemorySite, World

OTHER = "0" * 16


def filled(count: int) -> tuple[World, MemorySite, MemorySite]:
    world = World()
    main, ship = world.site("main"), world.site("ship")
    main.admin.ask("\n".join(f"set k{number:04} {'v' * 100}" for number in range(count)))
    return world, main, ship


def test_the_first_sync_copies_all_keys_and_then_neither_log_grows() -> None:
    world, main, ship = filled(1_000)
    ship.link(main)
    assert ship.values() == main.values()
    # The low byte count shows that the receiver did not send the values back.
    assert world.sent < 1_000 * 350
    world.run(30.0)
    ends = main.index, ship.index
    world.run(300.0)
    assert (main.index, ship.index) == ends
    assert (ship.report()["links"][0]["lag"], ship.problem) == (0.0, None)


def test_a_site_does_not_send_back_the_keys_that_it_was_sent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, main, ship = filled(300)
    received: list[bytes] = []
    merge = Site.merge

    def noting(site: Site, chunk: Chunk, *others: Any) -> bool:
        if site.database is main.database:
            received.extend(row.key for row in chunk.rows)
        return merge(site, chunk, *others)

    monkeypatch.setattr(Site, "merge", noting)
    ship.link(main)
    for site, command in ((main, "set k0001 new"), (ship, "set own 1"), (main, "remove k0002")):
        site.do(command)
        world.run()
    assert ship.values() == main.values()
    assert received == [b"own"]


def test_the_first_sync_also_works_if_the_site_with_the_data_dials() -> None:
    _, main, ship = filled(300)
    main.link(ship)
    assert len(ship.values()) == 300


def test_a_site_that_reconnects_receives_only_the_changed_keys() -> None:
    world, main, ship = filled(1_000)
    ship.link(main)
    world.cut(ship)
    main.do("set k0001 new", "remove k0002")
    world.sent = 0
    world.heal()
    assert ship.values() == main.values()
    assert world.sent < 10_000


def test_the_position_of_a_link_advances_past_writes_to_other_databases() -> None:
    world, main, ship = filled(10)
    ship.link(main)
    other = main.node.admin("create-db other tok", "use-db other tok")
    other.ask("\n".join(["set k v"] * 2 * exchange.STRIDE))
    world.run(exchange.HEARTBEAT_SECONDS + 1)
    (stored,) = ship.database.links.peers.values()
    assert b",%d]" % main.index in stored


def test_an_idle_link_does_not_read_the_log_entries_of_other_databases(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, main, ship = filled(10)
    ship.link(main)
    other, read = main.node.admin("create-db other tok", "use-db other tok"), list[int]()
    real = main.node.oplog.read
    monkeypatch.setattr(main.node.oplog, "read", lambda after: read.append(after) or real(after))
    for pause in (exchange.HEARTBEAT_SECONDS + 1, 1.0):
        other.ask("\n".join(["set k v"] * 2_000))
        world.run(pause)
    main.do("set k new")
    world.run()
    assert ship.values()["k"] == "new"
    assert min(read) > main.index - BLOCK - 10


def test_a_full_listing_applies_remote_removals_and_keeps_local_writes() -> None:
    world, main, ship = filled(500)
    ship.link(main)
    world.cut(ship)
    ship.do("set k0250x mine", "set k0300 mine")
    main.admin.ask("\n".join(f"remove k{number:04}" for number in range(1, 499)))
    main.do("set k0499 again", "snapshot false shop|$admin", "oplog-clean")
    assert main.node.oplog.first > 900
    world.heal()
    assert sorted(ship.values()) == sorted(main.values()) == ["k0000", "k0250x", "k0300", "k0499"]


def test_the_middle_site_of_a_chain_relays_writes() -> None:
    world = World()
    first, middle, last = world.site("first"), world.site("middle"), world.site("last")
    first.link(middle)
    last.link(middle)
    first.do("set k 1", "increment n")
    last.do("increment n")
    world.run()
    assert first.values() == last.values() == {"k": "1", "n": "2"}


def test_a_value_larger_than_a_message_is_split_across_messages() -> None:
    world = World()
    main, ship = world.site("main", limits=Limits(max_message_bytes=2_000)), world.site("ship")
    ship.link(main)
    ship.do("set k " + "é" * 300_000)
    world.run()
    assert main.values() == ship.values()


def test_a_site_that_refuses_writes_merges_the_changes_when_it_recovers() -> None:
    world, main, ship = filled(0)
    ship.link(main)
    node_state = ship.node.core.node_state
    node_state.set_backpressure("it is full")
    main.do("set k 1")
    world.run(5.0)
    assert (ship.values(), main.report()["links"][0]["lag"]) == ({}, 5.0)
    node_state.set_backpressure(None)
    world.run()
    assert (ship.values(), main.report()["links"][0]["lag"]) == ({"k": "1"}, 0.0)


def test_a_write_is_not_sent_to_another_site_before_it_is_committed() -> None:
    world, main, ship = filled(0)
    ship.link(main)
    journal = main.node.core.journal
    append, committed = journal.log.append, journal.committed
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(journal.log, "append", lambda *batch: min(append(*batch), committed))
        patch.setattr(journal.log, "acknowledge", lambda: None)
        main.do("increment n")
        world.run(5.0)
        assert (main.values(), ship.values()) == ({"n": "1"}, {})
    main.do("set later 1")
    world.run()
    assert ship.values() == {"n": "1", "later": "1"}


class Stranger:
    """A fake remote site, through which a test sends raw link messages."""

    def __init__(self, site: MemorySite) -> None:
        self._world = site.world
        self.page: PageConnection = site.node.page("shop", "secret", user="peer")
        self.send(frame("hello", msgpack.encode(SiteHello(OTHER, OTHER, True, 1 << 20))))
        self.send(
            frame("start", msgpack.encode(Start(site.database.links.lineage_id, SitePosition())))
        )

    def send(self, text: str) -> Any:
        response = self.page.call("link", text=text)
        self._world.run()
        return response

    def frames(self) -> list[tuple[str, bytes]]:
        self.page.messages()
        return [
            parse_frame(notification["params"]["text"]) for notification in self.page.notifications
        ]


def chunk_of(*rows: Row, **more: Any) -> list[str]:
    good = Row(b"good", [CrdtEntry(OTHER, 1, 1, b"v")])
    return [frame("end", msgpack.encode(Chunk({OTHER: 5}, [good, *rows], **more)))]


def with_entry(*arguments: Any, **more: Any) -> list[str]:
    return chunk_of(Row(b"k", [CrdtEntry(*arguments, **more)]))


def test_a_valid_chunk_from_a_fake_site_is_merged() -> None:
    _, main, _ = filled(0)
    Stranger(main).send(chunk_of()[0])
    assert main.values() == {"good": "v"}


@pytest.mark.parametrize(
    "frames",
    [
        ["end !!"],
        ["end é"],
        [frame("other")],
        [frame("hello")],
        [frame("ack")] * 2,
        [frame("end", b"\xc1")],
        [frame("end", b"\x91" * 30_000)],
        [frame("piece", bytes(exchange.PIECE_BYTES + 1))],
        [frame("piece", bytes(exchange.PIECE_BYTES))] * 4,
        chunk_of(Row(b"good")),
        chunk_of(Row(b"$$token", [CrdtEntry(OTHER, 2, 1, b"v")])),
        chunk_of(Row(b"a b")),
        chunk_of(Row(b"")),
        chunk_of(Row(b"\xff")),
        chunk_of(Row(b"k", context_number=1)),
        chunk_of(Row(b"k", [CrdtEntry(OTHER, 2, 1, b"v")] * 2)),
        chunk_of(finish=Finish(SitePosition(), {"not an origin_/ ": 1})),
        with_entry(OTHER, 6, 1, b"v"),
        with_entry(OTHER, 0, 1, b"v"),
        with_entry(OTHER, 2, 1, b"two\nlines"),
        with_entry(OTHER, 2, 1),
        with_entry(OTHER, 2, 1, b"v", kind=CrdtKind.TOTAL),
    ],
)
def test_a_malformed_message_ends_only_that_link_and_logs_no_entry(
    frames: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exchange, "MAX_CHUNK", 3 * exchange.PIECE_BYTES)
    # Disable the periodic storing of the lag, which would add entries to the log by itself.
    monkeypatch.setattr(
        "nuntwist.features.links.service.Links._store_lags", lambda self, linked: None
    )
    world, main, ship = filled(1)
    ship.link(main)
    stranger = Stranger(main)
    index = main.index
    for text in frames:
        stranger.send(text)
    word, reason = stranger.frames()[-1]
    assert (word, reason[:23], main.index) == ("refused", b"a message was malformed", index)
    main.do("set after 1")
    world.run()
    assert ship.values()["after"] == "1"


def test_a_site_that_never_acknowledges_gets_limited_data_and_is_disconnected() -> None:
    world, main, _ = filled(5_000)
    stranger = Stranger(main)
    assert len(stranger.frames()) == 2 + exchange.MAX_IN_FLIGHT
    world.run(exchange.SILENCE_SECONDS + 2)
    assert stranger.page.closed
    assert "silent" in main.problem


def test_a_value_may_be_longer_than_those_of_an_archive() -> None:
    chunk = Chunk({OTHER: 1}, [Row(b"k", [CrdtEntry(OTHER, 1, 1, b"v" * (9 << 20))])])
    assert decode(msgpack.encode(chunk), Chunk) == chunk


def test_a_chunk_whose_contexts_would_expand_to_too_many_entries_is_refused() -> None:
    vector = {f"{number:016}": 1 for number in range(1_000)}
    with pytest.raises(LinkEnded, match="entries"):
        decode(msgpack.encode(Chunk(vector, contexts=[{}] * 1_000)), Chunk)


def test_a_chunk_ends_before_it_has_too_many_contexts() -> None:
    _, main, ship = filled(0)
    ship.link(main)
    site = main.node.node.links.parts.sites.of(main.database)
    assert site is not None
    vector = {f"{number:016}": 1 for number in range(1_000)}
    keys = [b"k%d" % number for number in range(110)]
    for index, key in enumerate(keys, 1):
        site.merge(Chunk(vector | {OTHER: index}), [Row(key, [CrdtEntry(OTHER, index, 1, b"v")])])
    chunk = site.chunk(keys, {}, sync.CHUNK_BYTES)
    assert decode(msgpack.encode(chunk), Chunk) == chunk


def test_the_siblings_of_a_key_cannot_grow_without_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nuntwist.features.links.site.MAX_CHUNK", 2_500)
    _, main, _ = filled(0)
    stranger = Stranger(main)
    for digit in "123":
        row = Row(b"k", [CrdtEntry(digit * 16, 1, 1, digit.encode() * 1_000)])
        stranger.send(frame("end", msgpack.encode(Chunk({digit * 16: 1}, [row]))))
    assert (len(main.conflicts()["k"]), "the values of k" in main.problem) == (2, True)


@pytest.mark.parametrize(
    ("hello", "versions"),
    [
        ({"version": 1}, "1 and 2"),
        ({"version": 3, "site": ["another", "shape"]}, "2 and 3"),
    ],
)
def test_a_site_with_another_protocol_version_is_refused(
    hello: dict[str, Any], versions: str
) -> None:
    _, main, _ = filled(0)
    page = main.node.page("shop", "secret", user="peer")
    response = page.call("link", text=frame("hello", msgpack.encode(hello)))
    assert response["message"].startswith(
        f"the sites speak versions {versions} of the link protocol"
    )
    assert not main.database.links


def test_sites_that_only_say_hello_count_against_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exchange, "MAX_SITES", 3)
    _, main, _ = filled(0)
    page = main.node.page("shop", "secret", user="peer")
    (session,) = (one for one in main.database.sessions if not one.identity.admin)
    links = main.node.node.links

    def come_and_go(number: int) -> None:
        hello = SiteHello(f"{number:016}", OTHER, True, 1 << 20)
        links.receive(session, main.database, frame("hello", msgpack.encode(hello)))
        links.receive(session, main.database, frame("refused"))

    # These remote sites connect and leave within one reactor iteration, so none of them is stored
    # yet. They must count towards the limit of links anyway.
    for number in range(3):
        come_and_go(number)
    with pytest.raises(CommandError, match="may have 3 links"):
        come_and_go(3)
    assert not page.closed


def test_a_remote_site_cannot_forge_future_writes_of_the_local_site() -> None:
    world, main, ship = filled(1)
    ship.link(main)
    (replica_id,) = main.database.links.own.values()
    forged = Chunk({replica_id: 10**6}, [Row(b"k", [CrdtEntry(replica_id, 10**6, 1, b"v")])])
    Stranger(main).send(frame("end", msgpack.encode(forged)))
    main.do("set after 1")
    world.run()
    assert (ship.problem, sorted(ship.values())) == (None, ["after", "k0000"])
