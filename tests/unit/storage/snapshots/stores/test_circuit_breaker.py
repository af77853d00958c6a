"""A stopping node gives up on a silent bucket, but not on a slow one or after a brief failure."""

import pytest
from twisted.internet.task import Clock

from nuntwist.errors import StorageUnavailable
from nuntwist.storage.snapshots.stores.s3 import CircuitBreaker


def after(*attempts: tuple[int, int | None]) -> CircuitBreaker:
    """Return a breaker that has seen attempts, each given by its seconds and its status."""
    clock = Clock()
    breaker = CircuitBreaker("s3://bucket", clock.seconds)
    # The time that the local snapshot takes does not count as silence.
    clock.advance(100)
    for seconds, status in attempts:
        breaker.before_attempt()
        clock.advance(seconds)
        breaker.after_attempt(None if status is None else {"status_code": status})
    return breaker


def test_slow_uploads_and_brief_failures_continue() -> None:
    after((5, None), (100, 200), (5, 503), (100, 404), (5, None)).before_attempt()


@pytest.mark.parametrize("status", [None, 504])
def test_the_silence_of_several_attempts_adds_up(status: int | None) -> None:
    breaker = after((5, status), (5, status))
    with pytest.raises(StorageUnavailable, match="does not respond"):
        breaker.before_attempt()
