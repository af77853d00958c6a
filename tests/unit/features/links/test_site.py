"""How each feature of a database behaves across linked sites."""

from functools import partial
from typing import Any

import pytest

from nuntwist.base.limits import Limits, Quota
from nuntwist.features.links import sync
from nuntwist.features.links.tombstones import HORIZON_SECONDS
from nuntwist.server.node import Node
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_nodes.plugins import Validator
from tests.support.memory_nodes.restarts import killed
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.sites import MemorySite, World


def pair(strategy: str = "none", **options: Any) -> tuple[World, MemorySite, MemorySite]:
    """Return two linked sites. The options apply to the second site, which opens the connection."""
    world = World()
    main, ship = world.site("main", strategy), world.site("ship", strategy, **options)
    ship.link(main)
    return world, main, ship


def records(site: MemorySite) -> set[bytes]:
    keys = (key for shard in site.database.shards for key in shard)
    return {key.removeprefix(b"$$link_ids_") for key in keys if key.startswith(b"$$link_ids_")}


def conflict(world: World, main: MemorySite, ship: MemorySite, key: str = "k") -> None:
    world.cut(ship)
    main.do(f"set {key} early")
    world.run()
    ship.do(f"set {key} late")
    world.heal()


def test_concurrent_values_are_kept_as_a_conflict_until_the_next_write() -> None:
    world, main, ship = pair()
    conflict(world, main, ship)
    assert main.values() == ship.values() == {"k": "late"}
    assert main.conflicts() == ship.conflicts() == {"k": ["late", "early"]}
    (listed,) = main.report("conflicts shop")["conflicts"]
    assert (listed["winner"]["local"], listed["losers"][0]["local"]) == (False, True)
    main.node.page("shop").call("set", key="k", value="both", if_version=listed["version"])
    world.run()
    assert (ship.values(), ship.conflicts(), main.conflicts()) == ({"k": "both"}, {}, {})


def test_a_resolution_with_if_version_fails_if_a_sibling_arrived_after_the_listing() -> None:
    world, main, ship = pair()
    shop = world.site("shop", "none")
    shop.link(main)
    world.cut(shop)
    shop.do("set k earliest")
    world.run()
    world.cut(ship)
    main.do("set k early")
    world.run()
    ship.do("set k late")
    world.down.remove("ship")
    world.run(6.0)
    (listed,) = main.report("conflicts shop")["conflicts"]
    assert main.conflicts() == {"k": ["late", "early"]}
    world.heal()
    page = main.node.page("shop")
    response = page.call("set", key="k", value="both", if_version=listed["version"])
    assert main.conflicts() == {"k": ["late", "early", "earliest"]}
    assert response["data"]["kind"] == "conflict"


def test_equal_concurrent_values_are_no_conflict() -> None:
    world, main, ship = pair()
    world.cut(ship)
    main.do("set k same")
    ship.do("set k same")
    world.heal()
    assert main.report()["conflicts"] == 0


def test_a_long_list_of_conflicts_can_be_paged_through() -> None:
    world, main, ship = pair()
    world.cut(ship)
    for site in (main, ship):
        site.do(*(f"set k{number:03} {site.name}" for number in range(150)))
    world.heal()
    first = main.report("conflicts shop")
    assert (first["total"], len(first["conflicts"]), first["next"]) == (150, 100, "k099")
    rest = main.report("conflicts shop k099")
    assert (rest["conflicts"][0]["key"], len(rest["conflicts"]), rest["next"]) == ("k100", 50, None)


def test_a_value_beats_a_concurrent_removal() -> None:
    world, main, ship = pair()
    main.do("set k 1")
    world.run()
    world.cut(ship)
    ship.do("set k 2")
    world.run()
    main.do("remove k")
    world.heal()
    assert main.values() == ship.values() == {"k": "2"}


def test_increments_add_up_in_both_dialects() -> None:
    world, main, ship = pair()
    main.do("set n 10")
    world.run()
    world.cut(ship)
    main.do("increment n 5")
    assert ship.node.page("shop").call("increment", key="n", by=-2)["value"] == 8
    world.heal()
    assert main.values() == ship.values() == {"n": "13"}
    assert main.conflicts() == {}


def test_plain_writes_and_removed_keys_leave_no_records(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sync, "CHUNK_ROWS", 2)
    world, main, ship = pair()
    main.do(*(f"set k{number} v" for number in range(7)))
    world.run()
    assert (len(records(main)), len(records(ship))) == (0, 7)
    world.cut(ship)
    main.do(*(f"remove k{number}" for number in range(7)))
    world.heal()
    world.run(3.0)
    assert (records(main), records(ship), ship.database.links.contexts) == (set(), set(), {})


def test_the_tombstone_of_a_counter_is_kept_until_the_horizon() -> None:
    world, main, ship = pair()
    main.do("increment n", "remove n")
    world.run()
    for seconds, left in ((HORIZON_SECONDS - 100, {b"n"}), (3_700, set())):
        main.stop()
        ship.stop()
        world.run(seconds)
        main.start()
        ship.start()
        world.run(3.0)
        assert (records(main), records(ship), ship.values()) == (left, left, {})


def test_a_ttl_is_replicated_and_each_site_expires_the_key_by_itself() -> None:
    world, main, ship = pair()
    page = main.node.page("shop")
    page.call("set", key="k", value=1, ttl_ms=5_000)
    page.call("increment", key="k")
    page.call("set", key="kept", value=1, ttl_ms=5_000)
    world.run()
    ship.do("set kept 2")
    world.run()
    world.cut(ship)
    assert ship.values() == {"k": "2", "kept": "2"}
    world.run(5.0)
    assert main.values() == ship.values() == {"kept": "2"}


def test_ephemeral_keys_messages_and_keys_with_a_dollar_stay_local() -> None:
    world, main, ship = pair()
    main.do("set was shared")
    world.run()
    listener, page = ship.node.page("shop"), main.node.page("shop", session="s" * 32)
    listener.call("watch", patterns=["*"])
    listener.changes()
    page.call("set", key="here", value=1, ephemeral=True)
    page.call("set", key="was", value=1, ephemeral=True)
    page.call("publish", key="here", value=1)
    main.do("set $x 1", "create-user ann pwd")
    world.run(15.0)
    listener.messages()
    assert [notification["method"] for notification in listener.notifications] == ["changes"]
    assert (main.values(), ship.values()) == ({"here": "1", "was": "1"}, {})
    assert (ship.database.value(b"$x"), ship.database.user_token(b"ann")) == (None, None)
    ship.do("set here for-all")
    world.run()
    page.close()
    world.run(15.0)
    assert main.values() == ship.values() == {"here": "for-all"}


def test_quotas_rules_and_validators_refuse_only_local_writes() -> None:
    world, main, ship = pair(limits=Limits(quota=Quota(keys=5)), plugins=[Validator()])
    admin = ship.node.page("shop", "nun-pwd", user="nun")
    assert admin.call("set_rules", text='[keys."k/{n}"]\nschema.type = "integer"') == {}
    main.do(*(f"set k/{number} bad" for number in range(9)))
    world.run()
    assert len(ship.values()) == 9
    assert "quota" in ship.ask("set more 1")


def test_an_arbiter_is_offered_each_sibling_and_the_key_stays_writable() -> None:
    world, main, ship = pair("arbiter")
    arbiter = main.node.admin("use-db shop tok", "arbiter")
    conflict(world, main, ship)
    word, number, name, version, *rest = arbiter.received().split()
    assert (word, name, rest) == ("resolve", "shop", ["k", "late", "early"])
    assert main.ask("get-safe k") == f"value-version {version} late"
    assert arbiter.ask(f"resolve {number} shop k {version} chosen") == "ok \n"
    world.run()
    assert (ship.values(), ship.conflicts(), ship.database.conflicts) == ({"k": "chosen"}, {}, {})
    conflict(world, main, ship)
    number = arbiter.received().split()[1]
    main.do("set k by-hand")
    assert "no such conflict" in arbiter.ask(f"resolve {number} shop k 9 late")


def test_a_key_in_resolution_still_waits_for_its_arbiter_after_a_remote_write() -> None:
    world, main, ship = pair("arbiter")
    arbiter = main.node.admin("use-db shop tok", "arbiter")
    main.do("set k 1", "set k 2")
    main.ask("set-safe k 0 stale")
    number = arbiter.received().split()[1]
    world.run()
    ship.do("set k foreign")
    world.run()
    assert main.ask("get-safe k") == "value-version -2 foreign"
    assert arbiter.ask(f"resolve {number} shop k 5 chosen") == "ok \n"
    world.run()
    assert ship.values() == {"k": "chosen"}


def test_a_site_restored_from_an_old_copy_gets_its_lost_writes_back() -> None:
    world, main, ship = pair()
    main.do("set old 1", "increment n")
    world.run()
    copy = killed(main.files)
    main.do("set lost 1", "remove old", "increment n")
    world.run()
    main.stop()
    main.files = copy
    main.start()
    main.do("set new 1", "increment n")
    world.heal()
    assert main.values() == ship.values() == {"lost": "1", "new": "1", "n": "3"}


def test_conflicts_and_counters_survive_a_snapshot_and_a_restart() -> None:
    world, main, ship = pair()
    conflict(world, main, ship)
    ship.do("increment n", "remove n", "snapshot false shop|$admin", "oplog-clean")
    world.run()
    ship.stop()
    ship.start()
    main.do("increment n")
    world.heal()
    assert (ship.values(), ship.conflicts()) == ({"k": "late", "n": "1"}, {"k": ["late", "early"]})


def test_a_start_from_snapshots_alone_removes_the_links(monkeypatch: pytest.MonkeyPatch) -> None:
    world, main, ship = pair()
    main.do("set k 1")
    world.run()
    ship.do("snapshot false shop|$admin")
    ship.stop()
    left = SimulatedFiles()
    left.contents = {
        name: data for name, data in ship.files.contents.items() if "oplog" not in name
    }
    ship.files = left
    monkeypatch.setattr("nuntwist.testing.Node", partial(Node, is_new=True))
    ship.start()
    world.heal()
    assert (ship.values(), ship.database.links) == ({"k": "1"}, None)
    ship.link(main)
    assert "unrelated data" in ship.problem


def test_a_restore_cannot_merge_into_a_linked_database_and_a_forced_one_unlinks_it() -> None:
    world, main, ship = pair()
    conflict(world, main, ship)
    archive = backup(ship.node, "shop")
    index = ship.index
    assert "shop is linked" in restore(ship.node.admin(), archive, "merge")[0]
    assert ship.index == index
    assert restore(ship.node.admin(), archive, "force")[-1] == "ok "
    world.run(3.0)
    assert (ship.values(), ship.database.links, world.lines) == ({"k": "late"}, None, [])


def test_writes_that_would_take_a_fast_path_are_replicated_too() -> None:
    world, main, ship = pair()
    ship.do("set k theirs")
    world.run()
    main.node.tcp().send("use-db shop tok\nset classic 1")
    main.node.page("shop").call("set", key="k", value="mine")
    world.run()
    assert ship.values() == {"classic": "1", "k": "mine"}


def test_an_increment_keeps_the_siblings_and_the_conflict_for_the_arbiter() -> None:
    world, main, ship = pair("arbiter")
    world.cut(ship)
    main.do("set n 10")
    ship.do("set n 20")
    world.heal()
    main.do("increment n")
    assert (list(main.conflicts()), list(main.database.conflicts)) == (["n"], [b"n"])


def test_a_write_withdraws_the_conflicts_that_the_arbiter_has_not_resolved() -> None:
    world, main, ship = pair("arbiter")
    third = world.site("third")
    third.link(main)
    arbiter = main.node.admin("use-db shop tok", "arbiter")
    world.cut(main)
    for site in (main, ship, third):
        site.do(f"set k {site.name}")
    world.heal()
    first, second = (one.split()[0] for one in arbiter.received().split("resolve ")[1:])
    assert arbiter.ask(f"resolve {first} shop k 0 chosen") == "ok \n"
    main.do("set k newer")
    assert "no such conflict" in arbiter.ask(f"resolve {second} shop k 0 stale")


def test_removing_all_links_withdraws_the_conflicts_for_the_arbiter() -> None:
    world, main, ship = pair("arbiter")
    conflict(world, main, ship)
    ship.do("unlink-db shop all")
    world.run(3.0)
    assert ship.database.conflicts == {}
