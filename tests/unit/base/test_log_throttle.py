"""The limit on how often a repeated event is logged."""

from nuntwist.base.log_throttle import LOG_SECONDS, MAX_REASONS, LogThrottle


def test_each_reason_is_logged_once_a_minute_with_a_count() -> None:
    throttle = LogThrottle()
    assert [throttle.add(0, "slow") for _ in range(3)] == [1, 0, 0]
    assert throttle.add(0, "loud") == 1
    assert throttle.add(LOG_SECONDS - 1, "slow") == 0
    assert throttle.add(LOG_SECONDS, "slow") == 4
    assert throttle.add(LOG_SECONDS, "slow") == 0
    assert throttle.add(2 * LOG_SECONDS, "slow") == 2


def test_a_full_throttle_has_room_again_when_a_reason_is_a_minute_old() -> None:
    throttle = LogThrottle(max_reasons=2)
    throttle.add(0, "a")
    throttle.add(1, "b")
    assert throttle.has_room(1, "a")
    assert not throttle.has_room(1, "c")
    throttle.add(LOG_SECONDS, "a")
    assert not throttle.has_room(LOG_SECONDS, "c")
    assert throttle.has_room(LOG_SECONDS + 1, "c")


def test_reasons_beyond_the_limit_are_throttled_too_and_forgotten_after_a_minute() -> None:
    throttle = LogThrottle()
    reasons = range(10 * MAX_REASONS)
    assert all(throttle.add(0, reason) for reason in reasons)
    assert not any(throttle.add(1, reason) for reason in reasons)
    throttle.add(LOG_SECONDS, "new")
    assert len(throttle._quiet_until) <= MAX_REASONS
    assert len(throttle._suppressed) <= MAX_REASONS
