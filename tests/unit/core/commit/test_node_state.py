"""What each role of a node permits, and why writes are refused."""

import pytest

from nuntwist.core.commit.node_state import NodeRole, NodeState, Staleness
from nuntwist.errors import NO_PRIMARY, NOT_PRIMARY, CommandError, Error


def state_of(role: NodeRole) -> NodeState:
    node_state = NodeState()
    node_state.set_role(role)
    return node_state


@pytest.mark.parametrize(
    ("role", "is_elected", "error"),
    [
        (NodeRole.RECOVERING, False, NO_PRIMARY),
        (NodeRole.NO_PRIMARY, False, NO_PRIMARY),
        (NodeRole.SECONDARY, False, NOT_PRIMARY),
        (NodeRole.PRIMARY, True, None),
        (NodeRole.HANDING_OVER, True, NO_PRIMARY),
    ],
)
def test_only_the_primary_accepts_writes(
    role: NodeRole, is_elected: bool, error: Error | None
) -> None:
    node_state = state_of(role)
    assert (node_state.is_elected, node_state.write_error) == (is_elected, error)
    assert node_state.is_primary == node_state.accepts_writes == (error is None)


def test_backpressure_refuses_writes_at_once_and_asks_for_a_retry() -> None:
    node_state = state_of(NodeRole.PRIMARY)
    node_state.set_backpressure("the engine is slow")
    assert (node_state.is_primary, node_state.accepts_writes) == (True, False)
    assert node_state.write_error.retry
    node_state.set_backpressure(None)
    assert node_state.accepts_writes


def test_a_full_disk_refuses_writes_for_good_unless_a_secondary_forwards_them() -> None:
    node_state = state_of(NodeRole.PRIMARY)
    node_state.set_log_error("the disk is full")
    assert b"the disk is full" in node_state.write_error.message
    assert not node_state.write_error.retry
    node_state.set_role(NodeRole.SECONDARY)
    assert node_state.write_error is NOT_PRIMARY
    node_state.set_role(NodeRole.PRIMARY)
    assert not node_state.accepts_writes


def test_forced_writes_end_with_their_block_even_after_an_exception() -> None:
    node_state = state_of(NodeRole.HANDING_OVER)
    with node_state.forcing_writes():
        assert node_state.accepts_writes
    with pytest.raises(ZeroDivisionError), node_state.forcing_writes():
        raise ZeroDivisionError
    assert node_state.write_error is NO_PRIMARY


def test_only_a_node_that_has_never_caught_up_counts_as_starting() -> None:
    node_state = NodeState()
    node_state.set_staleness(Staleness.STARTING)
    with pytest.raises(CommandError):
        node_state.require_started()
    node_state.set_staleness(Staleness.CUT_OFF)
    node_state.require_started()
    assert (node_state.is_current, node_state.is_cut_off) == (False, True)
