"""Creating, refusing and removing links."""

import json
from collections.abc import Iterator

import pytest
from twisted.logger import LogEvent, LogLevel, capturedLogs, formatEvent

from nuntwist.features.links import exchange
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_sets.sites import MemorySite, World


@pytest.fixture
def logs() -> Iterator[list[LogEvent]]:
    with capturedLogs() as events:
        yield events  # type: ignore[misc]  # It is a list, and is declared as a sequence.


def warnings(events: list[LogEvent], part: str = "is down") -> list[str]:
    texts = (formatEvent(event) for event in events if event["log_level"] >= LogLevel.warn)
    return [text for text in texts if part in text]


def two() -> tuple[World, MemorySite, MemorySite]:
    world = World()
    return world, world.site("main"), world.site("ship")


@pytest.mark.parametrize(
    ("trouble", "remedy", "words"),
    [
        ("set-token keep peer other", "set-token keep peer secret", "login as peer was refused"),
        ("set-permissions peer rwix *", "set-permissions peer s *", "right s on all keys"),
        ("set-permissions peer s a*", "set-permissions peer s *", "right s on all keys"),
        ("set other 1", "remove other", "unrelated data"),
    ],
)
def test_a_refused_link_is_logged_once_changes_nothing_and_is_retried(
    trouble: str, remedy: str, words: str, logs: list[LogEvent]
) -> None:
    world, main, ship = two()
    main.do(trouble)
    ship.do("set k 1")
    index = main.index
    ship.link(main)
    world.run(200.0)
    assert words in ship.problem
    assert [words in text for text in warnings(logs)] == [True]
    assert (main.index, main.database.links, ship.values()) == (index, None, {"k": "1"})
    main.do(remedy)
    world.run(62.0)
    assert (ship.problem, main.values()) == (None, {"k": "1"})


def test_an_unreachable_site_is_logged_once_and_its_lag_grows(logs: list[LogEvent]) -> None:
    world, main, ship = two()
    main.do("set theirs 1")
    world.cut(ship)
    ship.link(main)
    ship.do("set mine 1")
    world.run(100.0)
    (link,) = ship.report()["links"]
    assert (link["connected"], link["last_contact"], link["lag"]) == (False, None, 100.5)
    assert len(warnings(logs)) == 1
    # The database was empty when it was linked. The link must therefore merge the writes made
    # since, and not refuse them as unrelated data.
    world.heal()
    assert main.values() == ship.values() == {"theirs": "1", "mine": "1"}


def test_neither_the_database_token_nor_a_visitor_can_open_a_link() -> None:
    _, main, _ = two()
    main.node.page("shop", "nun-pwd", user="nun").call(
        "set_rules", text='[auth]\nanonymous = "9/hour"'
    )
    for token in ("tok", ""):
        assert main.node.page("shop", token).call("link", text="ack ")["code"] == 403


@pytest.mark.parametrize("command", ["drop-user peer", "set-permissions peer r *"])
def test_a_link_stops_at_once_when_its_user_loses_the_sync_right(command: str) -> None:
    world, main, ship = two()
    ship.link(main)
    main.do(command, "set secret 1")
    ship.do("set k 1")
    world.run(5.0)
    assert (main.values(), ship.values()) == ({"secret": "1"}, {"k": "1"})


def test_the_token_of_a_link_is_not_stored_in_clear_text() -> None:
    _, main, ship = two()
    ship.link(main)
    assert not any(b"secret" in data for data in ship.files.contents.values())


def test_a_site_cannot_link_itself() -> None:
    _, main, _ = two()
    main.link(main)
    assert "is this one" in main.problem


def test_two_lineages_can_be_linked_while_empty_but_not_when_both_have_data() -> None:
    world = World()
    a, b, c, d, e, f = (world.site(name) for name in "abcdef")
    for one, other in ((a, b), (c, d), (e, f), (b, c)):
        one.link(other)
    world.heal()
    a.do("set k 1")
    e.do("set other 1")
    world.heal()
    assert d.values() == {"k": "1"}
    f.link(d)
    assert "unrelated" in f.report()["links"][0]["problem"]
    assert f.values() == {"other": "1"}


def test_a_removed_link_can_be_added_again() -> None:
    world, main, ship = two()
    ship.link(main)
    ship.do("set k 1")
    world.run()
    ship.do("unlink-db shop ws://main", "set k 2")
    world.run(20.0)
    assert (main.values(), ship.report()["links"], world.lines) == ({"k": "1"}, [], [])
    main.do(f"unlink-db shop {ship.report()['site']}")
    assert main.report()["links"] == []
    ship.link(main)
    assert main.values() == {"k": "2"}


def test_removing_all_links_leaves_a_plain_database() -> None:
    world, main, ship = two()
    main.admin.ask("\n".join(f"set k{number} v" for number in range(500)))
    ship.link(main)
    ship.do("unlink-db shop all")
    world.run(3.0)
    assert (ship.database.links, len(ship.values()), world.lines) == (None, 500, [])
    assert ship.report() == {
        "database": "shop",
        "family": None,
        "site": None,
        "conflicts": 0,
        "links": [],
    }


def test_removing_a_link_that_never_worked_leaves_a_plain_database() -> None:
    world, _, ship = two()
    ship.do("set k 1", "link-db shop ws://nowhere peer secret", "unlink-db shop ws://nowhere")
    world.run(3.0)
    assert ship.database.links is None


def test_a_dropped_database_ends_its_links() -> None:
    world, main, ship = two()
    ship.link(main)
    ship.do("drop-db shop")
    world.run(3.0)
    assert (world.lines, main.report()["links"][0]["connected"]) == ([], False)


@pytest.mark.parametrize(
    ("command", "words"),
    [
        ("link-db shop main peer secret", "not the URL of a node"),
        ("link-db shop ws://a,ws://ann:pwd@b peer secret", "a user or a password"),
        ("link-db shop ws://" + "a" * 2_000 + " peer secret", "2000 bytes"),
        ("link-db $admin ws://main peer secret", "$admin cannot be linked"),
        ("link-db other ws://main peer secret", "database"),
        ("unlink-db shop ws://main", "not linked"),
        ("set $$link_family x", "the server alone"),
    ],
)
def test_an_invalid_link_command_is_refused_and_changes_nothing(command: str, words: str) -> None:
    _, _, ship = two()
    index = ship.index
    assert words in ship.ask(command)
    assert ship.index == index


def test_the_metrics_show_lag_contact_and_conflicts() -> None:
    world, main, ship = two()
    ship.link(main)
    world.cut(ship)
    main.do("set k 1")
    ship.do("set k 2")
    world.run(4.0)
    labels = '{database="shop",link="ws://main"}'
    text = ship.node.monitoring.text().decode()
    assert f"nuntwist_link_lag_seconds{labels} 4.0" in text
    assert f"nuntwist_link_connected{labels} 0.0" in text
    assert f"nuntwist_link_last_contact_timestamp_seconds{labels} 1.767" in text
    world.heal()
    assert 'nuntwist_link_conflicts{database="shop"} 1.0' in ship.node.monitoring.text().decode()


@pytest.mark.parametrize("how", ["drop", "restore"])
def test_dropping_or_restoring_a_database_in_a_sync_removes_nothing_at_the_other_site(
    how: str,
) -> None:
    world, main, ship = two()
    archive = backup(ship.node, "shop")
    ship.link(main)
    keys = [f"k{number}" for number in range(3_000)]
    ship.admin.ask("\n".join(f"set {key} 1" for key in keys))
    world.run()
    ship.admin.ask("\n".join(f"set {key} {'2' * 500}" for key in keys))
    world.run(0.001)
    if how == "drop":
        ship.do("drop-db shop")
    else:
        restore(ship.node.admin(), archive, "force")
    world.run(3.0)
    assert len(main.values()) == len(keys)


def test_the_key_that_stores_the_token_of_a_link_is_masked_like_other_secrets() -> None:
    _, main, ship = two()
    ship.link(main)
    assert ship.ask("get $$link_dial_ws://main") == ship.ask("get $$token")


def test_two_links_to_one_site_are_explained_and_back_off(logs: list[LogEvent]) -> None:
    world, main, ship = two()
    ship.link(main)
    ship.do("link-db shop ws://main:3013 peer secret")
    world.run(50.0)
    assert ship.node.core.counters.link_failures < 30
    assert len(warnings(logs, "two links")) == len(warnings(logs)) == 3
    assert len([log for log in logs if "works" in formatEvent(log)]) < 7


def test_a_link_that_fails_again_after_recovering_is_logged_again(logs: list[LogEvent]) -> None:
    world, main, ship = two()
    ship.link(main)
    for _ in range(2):
        world.cut(ship)
        world.run(120.0)
        world.heal()
    assert len(warnings(logs, "connection was refused")) == 2


def test_text_from_another_site_cannot_forge_lines_in_the_server_log(logs: list[LogEvent]) -> None:
    world, main, ship = two()
    ship.link(main)
    ended = {"jsonrpc": "2.0", "method": "ended", "params": {"reason": "forged\n" * 10_000}}
    world.lines[0].core.received(json.dumps(ended).encode())
    (text,) = warnings(logs, "forged")
    assert "\n" not in text
    assert len(text) < 1_000


def test_a_site_that_responds_to_no_request_is_disconnected() -> None:
    world, main, ship = two()
    ship.link(main)
    event = {"jsonrpc": "2.0", "method": "event", "params": {"event": "link", "text": "piece "}}
    for _ in range(1_000):
        world.lines[0].core.received(json.dumps(event).encode())
    assert "does not acknowledge" in ship.problem


def test_the_limit_on_sites_also_applies_to_new_site_ids_behind_a_dialled_url(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(exchange, "MAX_SITES", 1)
    world, main, ship = two()
    ship.link(main)
    world.cut(ship)
    world.sites["main"] = world.site("other")
    world.heal()
    assert "may have 1 links" in ship.problem


def test_the_status_of_links_is_available_while_the_log_refuses_writes() -> None:
    world, main, ship = two()
    ship.link(main)
    node = ship.node.node
    node.core.node_state.set_backpressure("it is full")
    node.core.journal.update()
    assert ship.report()["links"][0]["connected"]
    # A node that becomes primary with a full log cannot start its links.
    node.links.become_primary()
    world.run()
    assert "it is full" in ship.problem


def test_a_stopping_node_merges_no_more_changes() -> None:
    world, main, ship = two()
    ship.link(main)
    main.node.node.links.stop()
    ship.do("set k 1")
    world.run(3.0)
    assert (main.values(), "stopping" in ship.problem) == ({}, True)


def test_the_cleanup_after_an_unlink_does_not_remove_the_state_of_a_new_link() -> None:
    _, main, ship = two()
    ship.admin.ask("\n".join(f"set k{number} v" for number in range(500)))
    ship.link(main)
    links, database = ship.node.node.links, ship.database
    # The cleanup runs in steps. Pause it just after it has removed the last of the old state.
    steps = links._remove_link_state(database)
    while database.links is not None:
        next(steps, None)
    links.parts.sites.join(database, "0" * 16, "1" * 16)
    assert list(steps) == []
