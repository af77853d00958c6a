"""The decisions about overload, and their gauges."""

from unittest.mock import Mock

import pytest

from nuntwist.core.scheduling import overload
from nuntwist.core.sessions.cpu_usage import HANDSHAKES
from nuntwist.net.http import monitoring
from nuntwist.testing import MemoryNode


@pytest.mark.parametrize("is_overloaded", [False, True])
def test_each_decision_at_its_threshold(is_overloaded: bool) -> None:
    def waiting(addresses: int) -> Mock:
        return Mock(is_overloaded=is_overloaded, waiting_addresses=addresses)

    assert overload.should_skip_abandoned(waiting(0), 0) == is_overloaded
    assert overload.should_skip_abandoned(waiting(0), 1)
    assert not overload.should_slow_newcomers(waiting(16), 16, 32)
    assert overload.should_slow_newcomers(waiting(17), 16, 0) == is_overloaded
    assert overload.should_slow_newcomers(waiting(0), 33, 0)
    assert overload.should_slow_newcomers(waiting(0), 0, 33)
    assert not overload.should_postpone_renewals(waiting(64))
    assert overload.should_postpone_renewals(waiting(65)) == is_overloaded
    busy = Mock(is_overloaded=is_overloaded, is_busy=True)
    assert overload.should_stop_inviting(busy) == is_overloaded


def test_each_process_reports_its_own_inputs(monkeypatch: pytest.MonkeyPatch) -> None:
    idle = MemoryNode().monitoring.families()
    node = MemoryNode()
    queues = node.core.pipeline.scheduler
    for address in "aab":
        queues.submit(queues.accounts.of(address), Mock())
    queues.submit(queues.accounts.of("a", HANDSHAKES), Mock())
    monkeypatch.setattr(monitoring, "postponed_reads", lambda _, seconds=0: 4 if seconds else 5)
    text = monitoring.merged_metrics({0: idle, 1: node.monitoring.families()}).decode()
    expected = {
        "waiting_handshakes": 1,
        "waiting_addresses": 2,
        "waiting_requests": 3,
        "backlog_connections": 4,
        "unread_connections": 5,
    }
    for name, value in expected.items():
        assert f'nuntwist_{name}{{worker="0"}} 0.0' in text
        assert f'nuntwist_{name}{{worker="1"}} {value}.0' in text
