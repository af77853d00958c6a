"""Log lines that any client can cause."""

from __future__ import annotations

from twisted.internet.task import Clock

from nuntwist.net.connection_limits import LOG_SECONDS, MAX_REASONS, OTHER_REASONS, LogThrottle


def test_each_reason_is_logged_once_a_minute_with_a_count() -> None:
    clock, logged = Clock(), list[tuple[int, str, str]]()
    throttle = LogThrottle(clock, lambda *event: logged.append(event))
    for address in "abc":
        throttle.add(address, "slow")
    throttle.add("d", "loud")
    assert logged == [(1, "a", "slow"), (1, "d", "loud")]
    clock.advance(LOG_SECONDS)
    throttle.add("e", "slow")
    assert logged[2:] == [(3, "e", "slow")]


def test_few_reasons_are_logged_separately() -> None:
    clock, logged = Clock(), list[tuple[int, str, str]]()
    throttle = LogThrottle(clock, lambda *event: logged.append(event))
    for number in range(MAX_REASONS + 5):
        throttle.add("a", f"reason {number}")
    assert logged[MAX_REASONS:] == [(1, "a", OTHER_REASONS)]
    clock.advance(LOG_SECONDS)
    # Reasons that are over make room.
    for number in range(1000):
        throttle.add("b", f"new {number}")
    assert len(throttle._next) <= MAX_REASONS + 1
    assert len(logged) <= 2 * (MAX_REASONS + 1)
    assert (1, "b", "new 0") in logged
