"""Scripts for the rules of linked sites that random runs rarely need.

Each runs with the real code, and again with a planted bug, which must change its outcome.
"""

from collections.abc import Callable
from copy import deepcopy

import pytest

from nuntwist.core.watches.resume import BLOCK
from nuntwist.features.links.tombstones import HORIZON_SECONDS
from tests.simulation.sites import planted, rights
from tests.simulation.sites.planted import Patch
from tests.support.memory_sets.sites import MemorySite, World

pytestmark = pytest.mark.parametrize("is_planted", [False, True])

MEMBER = f"{rights.MEMBER}ann"


def disconnected_after(*commands: str) -> tuple[World, MemorySite, MemorySite]:
    """Return two linked sites that have synced the commands and were then disconnected."""
    world = World()
    source, target = world.site("source"), world.site("target")
    target.link(source)
    source.set_rules(rights.RULES)
    target.set_rules(rights.RULES)
    source.do(*commands)
    world.run()
    # Sync the other way too, so that the target does not send these keys back when it reconnects.
    target.do("set other 1", "remove other")
    world.run()
    world.cut(target)
    return world, source, target


def reconnect_slowly(world: World, patch: Patch) -> None:
    """Restore the network, and make syncs send only one key in each round trip."""
    patch.setattr("nuntwist.features.links.sync.CHUNK_ROWS", 1)
    patch.setattr("nuntwist.features.links.exchange.MAX_IN_FLIGHT", 1)
    world.down.clear()


def run_until(world: World, condition: Callable[[], bool]) -> None:
    """Advance the clock in steps that are shorter than a round trip."""
    deadline = world.clock.seconds() + 10.0
    while not condition():
        assert world.clock.seconds() < deadline
        world.run(0.0005)


def test_a_removal_arrives_although_it_was_trimmed_from_the_log(
    is_planted: bool, monkeypatch: Patch
) -> None:
    if is_planted:
        planted.no_sweep(monkeypatch)
    world, source, target = disconnected_after("set k 1")
    source.do("remove k", *["set padding " + "v" * 100] * 100)
    source.do("snapshot false shop|$admin", "oplog-clean")
    world.heal()
    assert ("k" in target.values()) == is_planted


def test_a_removed_count_does_not_return_with_a_concurrent_increment(
    is_planted: bool, monkeypatch: Patch
) -> None:
    if is_planted:
        planted.early_horizon(monkeypatch)
    world, source, target = disconnected_after("increment n 5")
    target.do("remove n")
    source.do("increment n 1")
    world.run(3.0)
    world.heal()
    assert target.values() == {"n": "6" if is_planted else "1"}


def test_a_removed_count_does_not_return_after_its_tombstone_was_dropped(
    is_planted: bool, monkeypatch: Patch
) -> None:
    if is_planted:
        planted.no_fresh_run(monkeypatch)
    world, source, target = disconnected_after("increment n 5", "remove n")
    target.stop()
    target.skew = 2 * HORIZON_SECONDS
    target.start()
    world.run(3.0)
    source.do("increment n 1")
    world.heal()
    assert target.values() == {"n": "6" if is_planted else "1"}


def test_a_restored_site_sends_writes_that_reuse_an_epoch_number_and_an_index(
    is_planted: bool, monkeypatch: Patch
) -> None:
    if is_planted:
        planted.epoch_position(monkeypatch)
    world, source, target = disconnected_after("set k 1")
    source.stop()
    backup = deepcopy(source.files)
    source.start()
    source.do(*["set old 1"] * 10)
    world.heal()
    world.cut(target)
    source.stop()
    source.files = backup
    source.start()
    source.do("set new 1", *["set padding 1"] * 100)
    world.heal()
    assert ("new" not in target.values()) == is_planted


def test_the_losing_value_of_a_conflict_expires(is_planted: bool, monkeypatch: Patch) -> None:
    if is_planted:
        planted.siblings_never_expire(monkeypatch)
    world, source, target = disconnected_after("set other 1")
    source.node.page("shop").call("set", key="k", value="loser", ttl_ms=20_000)
    world.run()
    target.do("set k winner")
    world.heal()
    assert target.conflicts() == {"k": ["winner", "loser"]}
    world.run(20.0)
    assert bool(target.conflicts()) == is_planted


def test_a_right_that_is_removed_during_a_sync_is_gone_before_later_values_arrive(
    is_planted: bool, monkeypatch: Patch
) -> None:
    if is_planted:
        planted.ahead_only_once(monkeypatch)
    world, source, target = disconnected_after(f"set {MEMBER} 1")
    documents = [f"{rights.DOCUMENT}{number:02d}" for number in range(20)]
    source.do(*(f"set {document} old" for document in documents))
    reconnect_slowly(world, monkeypatch)
    run_until(world, lambda: documents[2] in target.values())
    source.do(f"remove {MEMBER}", f"set {documents[15]} new")
    run_until(world, lambda: target.values().get(documents[15]) == "new")
    assert (MEMBER in target.values()) == is_planted


def test_a_relay_that_never_had_a_key_forwards_its_removal(
    is_planted: bool, monkeypatch: Patch
) -> None:
    """This scenario is written by hand, because it needs a link that stays down, and a random run
    restores all links before it compares the sites."""
    if is_planted:
        planted.no_response(monkeypatch)
    world = World()
    first, relay, last = world.site("first"), world.site("relay"), world.site("last")
    for caller, called in ((relay, first), (last, first), (last, relay)):
        caller.link(called)
    first.do("set other 1")
    world.run()
    world.cut(relay)
    first.do("set k 1")
    world.run()
    world.cut(last)
    first.do("remove k")
    world.down.remove("relay")
    world.run(6.0)
    world.cut(first)
    world.down.remove("last")
    world.run(6.0)
    assert ("k" in last.values()) == is_planted


def test_a_relay_that_never_had_a_right_forwards_its_removal_before_later_values(
    is_planted: bool, monkeypatch: Patch
) -> None:
    """This scenario is written by hand, because a seed hardly ever keeps each of three links down
    at the right time."""
    if is_planted:
        planted.no_tombstones(monkeypatch)
    world = World()
    first, relay, last = world.site("first"), world.site("relay"), world.site("last")
    for caller, called in ((relay, first), (last, first), (last, relay)):
        caller.link(called)
        caller.set_rules(rights.RULES)
    first.set_rules(rights.RULES)
    member, document = f"{rights.MEMBER}ann", f"{rights.DOCUMENT}1"
    world.cut(relay)
    first.do(f"set {member} 1")
    world.run()
    world.cut(last)
    first.do(f"remove {member}", f"set {document} 1")
    world.down.remove("relay")
    world.run(6.0)
    world.cut(first)
    world.down.remove("last")
    run_until(world, lambda: document in last.values())
    assert (member in last.values()) == is_planted


def test_the_ttl_of_an_increment_applies_to_the_whole_value(
    is_planted: bool, monkeypatch: Patch
) -> None:
    if is_planted:
        planted.no_renewal(monkeypatch)
    world, source, target = disconnected_after("increment n 5")
    target.node.page("shop").call("increment", key="n", ttl_ms=1_000)
    world.heal()
    assert source.values() == ({"n": "5"} if is_planted else {})


def test_an_overwritten_count_does_not_return_when_the_value_expires(
    is_planted: bool, monkeypatch: Patch
) -> None:
    if is_planted:
        planted.expiry_drops_cuts(monkeypatch)
    world, source, target = disconnected_after("increment n 5")
    target.node.page("shop").call("set", key="n", value=1, ttl_ms=1_000)
    world.heal()
    assert source.values() == ({"n": "5"} if is_planted else {})


def restore_relay_during_a_sync(
    patch: Patch, is_full: bool
) -> tuple[World, MemorySite, MemorySite]:
    """Interrupt a relay while it forwards the keys ``k0`` to ``k9``, and restore it from a copy
    without them. Return the relay and its receiver, with all three sites disconnected.

    :param is_full: whether the interrupted sync lists all keys instead of reading the log.
    """
    world = World()
    first, relay, last = world.site("first"), world.site("relay"), world.site("last")
    first.do("set other 1")
    relay.link(first)
    last.link(relay)
    world.cut(last)
    relay.stop()
    backup = deepcopy(relay.files)
    relay.start()
    first.do(*(f"set k{number} 1" for number in range(10)))
    world.run(6.0)
    if is_full:
        relay.do(*["set padding " + "v" * 100] * 100)
        relay.do("snapshot false shop|$admin", "oplog-clean")
    reconnect_slowly(world, patch)
    world.cut(first)
    run_until(world, lambda: "k2" in last.values())
    world.cut(last)
    relay.stop()
    relay.files = backup
    relay.start()
    return world, relay, last


def test_a_sync_does_not_resume_after_its_source_has_lost_writes(
    is_planted: bool, monkeypatch: Patch
) -> None:
    if is_planted:
        planted.resume_after_lost_writes(monkeypatch)
    world, _, last = restore_relay_during_a_sync(monkeypatch, is_full=True)
    world.down.remove("last")
    world.run(6.0)
    world.heal()
    assert ("k9" not in last.values()) == is_planted


def test_a_sync_does_not_resume_in_another_log_with_the_same_writes(
    is_planted: bool, monkeypatch: Patch
) -> None:
    if is_planted:
        planted.resume_in_another_log(monkeypatch)
    world, relay, last = restore_relay_during_a_sync(monkeypatch, is_full=False)
    # Fill the log of the relay, so that the lost keys return to it in a later block.
    relay.admin.ask("\n".join(["set padding 1"] * BLOCK))
    world.down.remove("first")
    world.run(6.0)
    world.heal()
    assert ("k9" not in last.values()) == is_planted
