"""An entry is committed only when a majority of the members has stored it."""

from hypothesis import given
from hypothesis import strategies as st

from nuntwist.cluster.bully.replication.primary import commit_index


def test_an_entry_is_committed_when_a_majority_has_stored_it() -> None:
    assert commit_index([3], begins=1) == 3
    assert commit_index([7, 0], begins=5) == 0
    assert commit_index([7, 0, 6], begins=5) == 6


def test_entries_of_an_earlier_epoch_are_committed_only_with_one_of_this_epoch() -> None:
    assert commit_index([5, 4, 0], begins=5) == 0
    assert commit_index([5, 5, 0], begins=5) == 5


@given(st.lists(st.integers(0, 12), min_size=1, max_size=6), st.integers(1, 8))
def test_the_commit_index_is_the_highest_log_index_that_a_majority_has_stored(
    durable: list[int], begins: int
) -> None:
    held = max(i for i in range(13) if sum(d >= i for d in durable) > len(durable) // 2)
    assert commit_index(durable, begins) == (held if held >= begins else 0)
