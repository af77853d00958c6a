"""The removal of expired keys runs in short steps, but keeps up with the writers."""

from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred

from nuntwist.core.operations.key_expiry import AT_ONCE, MAX_AT_ONCE
from nuntwist.testing import MemoryNode, PageConnection


def write_keys(page: PageConnection, prefix: str, count: int, ttl_ms: int) -> None:
    for number in range(count):
        page.call("set", key=f"{prefix}/{number}", value=1, ttl_ms=ttl_ms)


@pytest.mark.parametrize(
    ("written", "expected"), [(0, AT_ONCE), (200, AT_ONCE + 200), (MAX_AT_ONCE, MAX_AT_ONCE)]
)
def test_a_step_grows_by_the_keys_that_were_written_since_the_previous_one(
    written: int, expected: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = MemoryNode()
    node.admin("create-db cache tok")
    page = node.page("cache")
    lifetimes = node.core.catalogue.by_name[b"cache"].lifetimes.by_key
    write_keys(page, "old", expected + 3 * AT_ONCE, ttl_ms=500)
    # The test runs the steps itself, so that it can write between them.
    work = Mock(return_value=Deferred())
    monkeypatch.setattr(node.core.expiry, "_scheduler", Mock(work=work))
    node.clock.advance(1)
    (steps,) = work.call_args.args

    def removed_by_step() -> int:
        before = len(lifetimes)
        next(steps)
        return before - len(lifetimes)

    assert removed_by_step() == AT_ONCE
    write_keys(page, "new", written, ttl_ms=60_000)
    assert removed_by_step() == expected
    assert removed_by_step() == AT_ONCE


def test_a_write_enlarges_the_step_of_only_one_of_several_removals(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = MemoryNode()
    node.admin("create-db cache tok")
    pages = [node.page("cache", session=f"session-{number}") for number in range(3)]
    for owner, page in enumerate(pages):
        for number in range(3 * AT_ONCE):
            page.call("set", key=f"online/{owner}/{number}", value=1, ephemeral=True)
    database = node.core.catalogue.by_name[b"cache"]
    work = Mock()
    monkeypatch.setattr(node.core.expiry, "_scheduler", Mock(work=work))
    for name in database.lifetimes.by_owner:
        node.core.expiry.end_owner(database, name, index=10**9)
    removals = [call.args[0] for call in work.call_args_list]
    for steps in removals:
        next(steps)
    write_keys(pages[0], "new", 20, ttl_ms=60_000)
    before = len(database.lifetimes.by_key)
    for steps in removals:
        next(steps)
    assert before - len(database.lifetimes.by_key) == 3 * AT_ONCE + 20
