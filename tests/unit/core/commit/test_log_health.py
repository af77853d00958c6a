"""A flush counts as hung only if entries wait for the same one for ten seconds."""

from unittest.mock import Mock

from nuntwist.core.commit.log_health import LogHealth


def test_a_log_that_is_always_behind_but_advances_is_healthy() -> None:
    oplog = Mock(refusal=None, durable=0, last=Mock(index=100))
    health = LogHealth(oplog)
    for oplog.durable in range(5):
        for _ in range(10):
            health.check(1.0)
            assert health.can_lead


def test_a_hung_primary_hands_over_when_the_others_have_had_time_to_probe() -> None:
    oplog = Mock(refusal=None, durable=1, last=Mock(index=1))
    health = LogHealth(oplog)
    for _ in range(60):
        health.check(1.0)
    oplog.last.index = 2
    states = []
    for _ in range(12):
        health.check(1.0)
        states.append((health.is_hung, health.must_hand_over))
    assert states == [*[(False, False)] * 10, (True, False), (True, True)]
    oplog.durable = 2
    health.check(1.0)
    assert health.can_lead
