"""Fields that count matching keys, such as votes: each linked site computes them for itself.

The counts are never replicated between sites.
"""

import json
from typing import Any

from nuntwist.base.limits import Limits
from tests.support.inputs.board import BOARD_RULES
from tests.support.memory_sets.sites import MemorySite, World
from tests.support.models.queries import Windows


def boards(strategy: str = "none", **options: Any) -> tuple[World, MemorySite, MemorySite]:
    """Return two linked sites with the rules of the tutorial, and one card."""
    world = World()
    main, ship = world.site("main", strategy), world.site("ship", strategy, **options)
    main.set_rules(BOARD_RULES)
    main.do('set cards/1 {"text":"tea"}')
    ship.link(main)
    ship.set_rules(BOARD_RULES)
    world.run()
    return world, main, ship


def card(site: MemorySite) -> Any:
    return json.loads(site.values()["cards/1"])


def test_votes_of_both_sites_are_counted_without_a_conflict() -> None:
    world, main, ship = boards()
    world.cut(ship)
    main.do("set votes/1/ann true")
    ship.do("set votes/1/ben true", "set votes/1/cy true")
    assert (card(main)["votes"], card(ship)["votes"]) == (1, 2)
    world.heal()
    assert card(main) == card(ship) == {"text": "tea", "votes": 3}
    assert main.conflicts() == ship.conflicts() == {}
    indexes = main.index, ship.index
    world.run(60.0)
    assert (main.index, ship.index) == indexes
    main.do("remove votes/1/ben")
    world.run()
    assert card(main) == card(ship) == {"text": "tea", "votes": 2}


def test_a_count_in_a_nested_field_causes_no_conflict() -> None:
    world, main, ship = boards()
    for site in (main, ship):
        site.set_rules('[keys."posts/{id}"]\ncounts = { "stats.likes" = "likes/{id}/*" }')
    main.do('set posts/1 {"text":"tea"}')
    world.run()
    world.cut(ship)
    main.do("set likes/1/ann true")
    ship.do("set likes/1/ben true", "set likes/1/cy true")
    world.heal()
    assert {site.values()["posts/1"] for site in (main, ship)} == {
        '{"text":"tea","stats":{"likes":3}}'
    }
    assert main.conflicts() == ship.conflicts() == {}


def test_a_filter_on_a_count_follows_the_votes_of_another_site() -> None:
    world, main, ship = boards()
    windows = Windows(ship.node.page("shop"))
    voted = windows.watch(pattern="cards/*", where={"votes": 1, "text": "tea"})
    for command, keys in ("set votes/1/ann true", ["cards/1"]), ("set votes/1/ben true", []):
        main.do(command)
        world.run()
        assert [key for key, _ in windows.shown(voted)] == keys


def test_a_recount_neither_beats_an_edit_nor_brings_a_removed_key_back() -> None:
    world, main, ship = boards()
    main.do('set cards/2 {"text":"old"}')
    world.run()
    world.cut(ship)
    ship.do('set cards/1 {"text":"coffee"}', "remove cards/2")
    world.run()
    main.do("set votes/1/ann true", "set votes/2/ann true")
    world.heal()
    assert card(main) == card(ship) == {"text": "coffee", "votes": 1}
    assert "cards/2" not in main.values() | ship.values()
    assert main.conflicts() == ship.conflicts() == {}


def test_a_recount_keeps_the_siblings_and_the_conflict_for_the_arbiter() -> None:
    world, main, ship = boards("arbiter")
    world.cut(ship)
    main.do('set cards/1 {"text":"early"}')
    world.run()
    ship.do('set cards/1 {"text":"late"}')
    world.heal()
    main.do("set votes/1/ann true")
    world.run()
    for site in (main, ship):
        assert card(site) == {"text": "late", "votes": 1}
        assert site.conflicts() == {"cards/1": [{"text": "late"}, {"text": "early"}]}
        assert len(site.database.conflicts[b"cards/1"]) == 1


def test_values_that_differ_only_in_their_counts_are_no_conflict() -> None:
    world, main, ship = boards()
    world.cut(ship)
    main.do("set votes/1/ann true", 'set cards/1 {"votes":7,"text":"same"}')
    ship.do('set cards/1 {"text":"same"}')
    world.heal()
    assert card(main) == card(ship) == {"text": "same", "votes": 1}
    assert main.conflicts() == ship.conflicts() == {}


def test_each_site_counts_by_its_own_rules() -> None:
    world = World()
    main, ship = world.site("main"), world.site("ship")
    main.set_rules(BOARD_RULES)
    main.do('set cards/1 {"text":"tea"}', "set votes/1/ann true")
    ship.link(main)
    assert card(ship) == {"text": "tea"}
    ship.do('set cards/1 {"text":"tea","votes":99}', "set cards/2 words")
    world.run()
    assert (card(main)["votes"], card(ship)["votes"], main.values()["cards/2"]) == (1, 99, "words")
    ship.set_rules(BOARD_RULES)
    world.run()
    assert (card(ship)["votes"], ship.conflicts()) == (1, {})


def test_an_expiry_changes_counts_and_a_recount_keeps_the_deadline() -> None:
    world, main, ship = boards()
    page = main.node.page("shop")
    page.call("set", key="cards/1", value={"text": "tea"}, ttl_ms=5_000)
    page.call("set", key="votes/1/ann", value=True, ttl_ms=2_000)
    world.run()
    world.cut(ship)
    assert card(main)["votes"] == card(ship)["votes"] == 1
    world.run(2.0)
    assert card(main)["votes"] == card(ship)["votes"] == 0
    world.run(3.0)
    assert main.values() == ship.values() == {}


def test_a_site_rebuilds_its_key_index_before_it_merges_counted_keys() -> None:
    world, main, ship = boards(limits=Limits(keys_at_once=1))
    world.cut(ship)
    main.do("set votes/1/ann true")
    ship.do("set votes/1/ben true")
    key_index = ship.database.key_index
    key_index.discard()
    world.heal()
    assert key_index.is_complete
    assert card(main) == card(ship) == {"text": "tea", "votes": 2}
