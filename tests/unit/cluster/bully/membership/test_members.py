"""The encoding of the member list, and which of two replica sets joins the other."""

import json

import pytest

from nuntwist.base.log_entry import START
from nuntwist.cluster.bully.membership.members import (
    MAX_MEMBERS,
    Hello,
    Membership,
    decode_members,
    gives_way,
)

ONE = f"{1:016x}"
SET = f"{7:016x}"


def test_an_encoded_member_list_decodes_to_the_same_members() -> None:
    members = {number: f"node-{number}:3014" for number in range(1, MAX_MEMBERS + 1)}
    found = Membership(7, members)
    assert decode_members(found.encode()) == found
    assert decode_members(Membership().encode()) == Membership()
    assert decode_members(None) == Membership()


@pytest.mark.parametrize(
    "value",
    [
        b"",
        b"7",
        b"[]",
        b"null",
        b"{}",
        b"\xff",
        b"[" * 100_000,
        b'{"a":' * 100_000,
        json.dumps({"set": SET}),
        json.dumps({"set": SET, "members": []}),
        json.dumps({"members": {ONE: "a:1"}}),
        *(
            json.dumps({"set": number, "members": {ONE: "a:1"}})
            for number in ("-1", "7", "9" * 5_000, f" {7:015x}", f"0_{7:014x}", 7, None)
        ),
        *(
            json.dumps({"set": SET, "members": {node: "a:1"}})
            for node in ("", "1", f"-{1:015x}", f"{0:016x}", "x" * 16)
        ),
        *(
            json.dumps({"set": SET, "members": {ONE: address}})
            for address in (None, 1, "", "a b:1", "a:1\n", "\ud800:1", "a" * 256)
        ),
        json.dumps({"set": SET, "members": {f"{node:016x}": "a:1" for node in range(1, 34)}}),
    ],
)
def test_a_malformed_member_list_decodes_to_an_empty_membership(value: bytes | str) -> None:
    data = value.encode() if isinstance(value, str) else value
    assert decode_members(data) == Membership()


def hello(
    formed: bool = False, data: bool = False, since: int = 5, set_id: int = 7, can: bool = True
) -> Hello:
    """Return the Hello message in which a node describes its replica set."""
    return Hello(1, set_id, formed, True, data, True, True, can, True, since, START)


@pytest.mark.parametrize(
    ("mine", "theirs", "goes"),
    [
        (hello(formed=True), hello(formed=True, set_id=8), None),
        (hello(formed=True), hello(data=True, since=1), False),
        (hello(data=True), hello(since=1), False),
        (hello(since=6), hello(since=5), True),
        (hello(set_id=7), hello(set_id=8), True),
        # A node that is not allowed to be primary joins the other replica set, unless its own
        # replica set has already formed with several nodes.
        (hello(data=True, can=False), hello(since=9), True),
        (hello(formed=True, can=False), hello(since=9), False),
    ],
)
def test_two_replica_sets_agree_on_which_one_joins_the_other(
    mine: Hello, theirs: Hello, goes: bool | None
) -> None:
    assert gives_way(mine, theirs) is goes
    assert gives_way(theirs, mine) is (None if goes is None else not goes)
