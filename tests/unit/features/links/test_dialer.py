"""How soon a site retries a link that the other site has refused."""

from nuntwist.core.commit.node_state import NodeRole
from nuntwist.features.links.dialer import FIRST_DELAY, MAX_DELAY, QUICK_ATTEMPTS
from tests.support.memory_sets.sites import MemorySite, World


def failures(site: MemorySite) -> int:
    return site.node.core.counters.link_failures


def linked_to_a_secondary(world: World) -> tuple[MemorySite, MemorySite]:
    """Link to a site that accepts the login but refuses the link, as a worker or a secondary
    does."""
    ship, main = world.site("ship"), world.site("main")
    main.node.core.node_state.set_role(NodeRole.SECONDARY)
    ship.link(main)
    return ship, main


def test_the_first_retries_do_not_back_off_while_they_reach_a_secondary() -> None:
    world = World()
    ship, main = linked_to_a_secondary(world)
    world.run(7.0)
    assert "not primary" in ship.problem
    main.node.core.node_state.set_role(NodeRole.PRIMARY)
    world.run(3 * FIRST_DELAY)
    assert ship.problem is None


def test_a_site_that_keeps_refusing_the_link_is_eventually_dialled_rarely() -> None:
    world = World()
    ship, _ = linked_to_a_secondary(world)
    world.run(2 * QUICK_ATTEMPTS * FIRST_DELAY)
    before = failures(ship)
    world.run(4 * MAX_DELAY)
    assert 0 < failures(ship) - before <= 4
