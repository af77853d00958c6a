"""Examples of how the entries that different sites wrote for one key are merged."""

from itertools import permutations

from nuntwist.features.links.crdt import (
    CrdtEntry,
    CrdtKind,
    Entries,
    after_expiry,
    after_increment,
    after_write,
    merged,
    ranked,
    shown,
)

A, B, C = "a" * 16, "b" * 16, "c" * 16


def value(entries: Entries) -> bytes | None:
    found = shown(entries)
    return None if found is None else found.value


def test_the_highest_timestamp_wins_and_then_the_highest_replica_id() -> None:
    entries = [CrdtEntry(A, 1, 9, b"a"), CrdtEntry(B, 1, 9, b"b"), CrdtEntry(C, 1, 8, b"c")]
    for order in permutations(entries):
        assert value(order) == b"b"
        assert [one.value for one in ranked(order)] == [b"b", b"a", b"c"]


def test_equal_values_are_ranked_once() -> None:
    assert len(ranked([CrdtEntry(A, 1, 1, b"x"), CrdtEntry(B, 1, 2, b"x")])) == 1


def test_a_merge_keeps_an_entry_that_both_sites_hold_or_the_other_has_not_seen() -> None:
    both, replaced, unseen = (
        CrdtEntry(A, 1, 1, b"1"),
        CrdtEntry(B, 1, 1, b"2"),
        CrdtEntry(C, 5, 1, b"3"),
    )
    mine = [both, replaced, unseen]
    assert merged(mine, {A: 1, B: 1, C: 5}, [both], {A: 1, B: 1, C: 4}) == [both, unseen]
    assert merged([], {A: 1}, mine, {A: 1, B: 1, C: 5}) == [replaced, unseen]


def test_a_set_command_cancels_only_the_increments_that_it_has_seen() -> None:
    at_a = after_increment([], CrdtEntry(A, 1, 1), 5)
    at_b = after_write(at_a, CrdtEntry(B, 1, 2, b"100"))
    at_a = after_increment(at_a, CrdtEntry(A, 2, 3), 2)
    assert value(merged(at_a, {A: 2}, at_b, {A: 1, B: 1})) == b"102"


def test_an_increment_after_a_removal_starts_a_new_total() -> None:
    counted = after_increment([], CrdtEntry(A, 1, 1), 5)
    removed = after_write(counted, CrdtEntry(A, 2, 2, kind=CrdtKind.REMOVAL))
    assert value(removed) is None
    share = after_increment(removed, CrdtEntry(A, 3, 3), 1)[-1]
    assert (share.run, share.total) == (3, 1)


def test_increments_that_are_concurrent_with_a_text_value_are_not_shown() -> None:
    assert (
        value([CrdtEntry(A, 1, 1, b"text"), *after_increment([], CrdtEntry(B, 1, 2), 1)]) == b"text"
    )


def test_a_total_may_pass_64_bits_while_the_sum_does_not() -> None:
    entries = after_increment([CrdtEntry(A, 1, 1, b"%d" % -(2**63))], CrdtEntry(A, 2, 2), 2**63 - 1)
    entries = after_increment(entries, CrdtEntry(A, 3, 3), 2**63 - 1)
    assert value(entries) == b"%d" % (2**63 - 2)
    assert abs(entries[-1].total) < 2**63


def test_an_increment_sets_the_expiry_although_another_clock_is_ahead() -> None:
    entries = after_increment([CrdtEntry(A, 1, 900, b"1", 50)], CrdtEntry(B, 1, 5, expires=70), 1)
    assert shown(entries) == (b"2", 70)


def test_a_total_from_release_1_0_0_applies_its_deadline_to_all_earlier_entries() -> None:
    entries = [CrdtEntry(A, 1, 1, b"1"), CrdtEntry(B, 1, 2, None, 70, CrdtKind.TOTAL, (), 1, 1)]
    assert shown(entries) == (b"2", 70)
    assert shown(after_expiry(entries, CrdtEntry(A, 2, 3), 70)) is None
