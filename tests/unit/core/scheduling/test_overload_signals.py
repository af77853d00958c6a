"""The decisions about overload, their gauges, and the table that documents both."""

import re
from pathlib import Path
from unittest.mock import Mock

import pytest

from nuntwist.app import accounts_proxy
from nuntwist.core.scheduling import overload, scheduler
from nuntwist.core.sessions.cpu_usage import HALF_LIFE, HANDSHAKES, level_above_now
from nuntwist.core.sessions.subscriptions import ADMITTED_PERCENT
from nuntwist.net import connection_slots, large_requests
from nuntwist.net.connection_limits import ADMISSION_SECONDS
from nuntwist.net.http import monitoring
from nuntwist.testing import MemoryNode

DOCS = Path(__file__).parents[4] / "docs"
PAGE = (DOCS / "explanations/fairness.md").read_text()
ROWS = re.findall(r"^\| (.+) \| (.+) \| (.+) \| (`.+) \|$", PAGE, re.M)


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


def test_the_table_names_real_metrics_and_every_input() -> None:
    monitor = MemoryNode().monitoring
    exported = {line.split()[0] for line in monitor.text().decode().splitlines()}
    named = {name for row in ROWS for name in re.findall("`(.+?)`", row[3])}
    inputs = {f"nuntwist_{name}" for name, _, _ in monitor._overload_gauges()}
    assert inputs <= named <= exported
    reference = (DOCS / "operations/monitoring.md").read_text()
    assert inputs == set(re.findall(r"^\| `(nuntwist_\w+)` \|", reference, re.M))


def percent(level: float) -> float:
    return round(100 * 2 ** ((level - level_above_now(1.0)) / HALF_LIFE), 3)


def test_the_table_has_the_numbers_of_the_code() -> None:
    newcomer_rate = 1 / accounts_proxy.PAUSE_SECONDS
    expected = [
        [percent(scheduler.ALWAYS_HEAVY), percent(scheduler.NEVER_HEAVY), scheduler.MAX_PAUSE],
        [scheduler.OVERLOAD_SECONDS, scheduler.CALM_SECONDS],
        [],
        [scheduler.SHORT_QUEUE],
        [scheduler.SHORT_QUEUE, newcomer_rate],
        [scheduler.SHORT_QUEUE, newcomer_rate],
        [scheduler.MANY_ADDRESSES, scheduler.RENEWALS_FIRST_SECONDS],
        [accounts_proxy.QUEUE_SECONDS, scheduler.MANY_ADDRESSES],
        [ADMISSION_SECONDS],
        [],
        [connection_slots.DOWNLOAD_PERCENT],
        [ADMITTED_PERCENT],
        [large_requests.MAX_WAITING],
    ]
    for (signal, threshold, effect, _), numbers in zip(ROWS, expected, strict=True):
        found = re.findall(r"\d[\d.]*", f"{threshold} {effect}")
        assert [float(number) for number in found] == numbers, signal
    assert f"not caught up for {overload.BACKLOG_SECONDS} s" in PAGE
