"""Instances heal themselves when a host fails. docs/operations/instances.md has a summary."""

import itertools
import json
import os
import time
import warnings
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.cases import CAMPAIGN
from tests.support.lab.hosts import ADMIN, FAULTS, POSTGRES, S3, Lab, running_lab
from tests.support.processes.steady import BusyMachineWarning

DEADLINE = 20.0
"""Everything must work again this many seconds after a healthy path exists."""
OUTAGE_SECONDS = 10.0 if CAMPAIGN else 3.0
"""How long the lab waits before it promotes the standby, or brings S3 back."""
LONG_OUTAGE_SECONDS = 60.0
"""This is longer than a node takes to be cut off."""
SLOW_COMMITS = (1.0, 3.0, 2.0, 3.0) * 5 + (4.0, 4.0)
CONNECTIONS = (
    "SELECT count(*) FROM pg_stat_activity WHERE usename = 'nuntwist' GROUP BY client_addr"
)
ATTEMPTS = 3
ALL_ROWS = list(itertools.product(("PostgreSQL", "primary", "secondary", "S3"), FAULTS))
SAMPLE_ROWS = [("primary", "frozen"), ("secondary", "silent")]


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    with running_lab(tmp_path_factory.mktemp("lab")) as running:
        yield running


def run_row(lab: Lab, role: str, fault: str) -> dict[str, float]:
    """Break a host, check the writes, and return the seconds that each activity took to resume."""
    lab.start_pages()
    host = lab.host_of(role)
    lab.break_host(host, fault)
    try:
        if host == POSTGRES:
            time.sleep(OUTAGE_SECONDS)
            lab.fail_over()
        elif host == S3:
            time.sleep(OUTAGE_SECONDS)
            lab.repair()
        seconds = lab.measure_recovery()
    finally:
        lab.repair()
    finish_row(lab)
    return seconds


def finish_row(lab: Lab) -> None:
    # The pages still write while a lost instance returns with the requests that it had received.
    lab.wait_until_ready()
    lab.stop_pages()
    lab.check_writes()


def run_long_outage(lab: Lab) -> dict[str, float]:
    """Delay a failover of PostgreSQL, and check that the pages at the secondaries stay."""
    lab.start_pages()
    primary = lab.host_of("primary")
    pages = [page for host, page in enumerate(lab.pages) if host != primary]
    sockets = [len(page.sockets) for page in pages]
    lab.break_host(POSTGRES, "silent")
    try:
        time.sleep(LONG_OUTAGE_SECONDS)
        for page in pages:
            page.tab.wait_for_function("lab.db.problem === 'unavailable'", polling=100)
        lab.fail_over()
        news = f"after the outage at {time.time()}"
        began = time.time()
        lab.write(primary, "news", news)
        for page in pages:
            page.wait_for_news(news)
        seconds = {"change at secondaries": time.time() - began}
        seconds |= lab.measure_recovery(began)
        assert [len(page.sockets) for page in pages] == sockets
    finally:
        lab.repair()
    finish_row(lab)
    return seconds


def run_ban(lab: Lab) -> dict[str, float]:
    """Cut one instance off from PostgreSQL, and ban a user who is connected to it."""
    lab.start_pages()
    primary = lab.host_of("primary")
    secondary = lab.host_of("secondary")
    banned = lab.new_page()
    lab.load_from(secondary, banned)
    lab.network.part(secondary, POSTGRES)
    try:
        news = f"after the ban at {time.time()}"
        began = time.time()
        lab.write(primary, f"bans/{banned.tab.evaluate('lab.db.user')}", True)
        lab.write(primary, "news", news)
        seconds = lab.measure_recovery(began)
        seconds["ban"] = banned.wait_for_news("forbidden") - began
        lab.pages[secondary].wait_for_news(news)
    finally:
        lab.repair()
    finish_row(lab)
    assert news not in banned.tab.evaluate("lab.news")
    banned.tab.close()
    return seconds


def run_slow_commits(lab: Lab) -> dict[str, float]:
    """Let commits take 1 to 3 s, once 4 s, and measure while they then take 1.5 s."""
    lab.start_pages()
    epoch = state_of(lab, 0)["epoch"]
    connections = []
    try:
        for delay in SLOW_COMMITS:
            lab.delay_commits(delay)
            time.sleep(delay)
            connections += lab.postgres[POSTGRES].sql(CONNECTIONS)
        lab.delay_commits(1.5)
        seconds = lab.measure_recovery()
        states = [state_of(lab, host) for host in lab.instances]
    finally:
        lab.delay_commits(0.0)
    finish_row(lab)
    assert max(connections) <= (5,)
    assert [state["epoch"] for state in states] == [epoch] * 3
    assert all("is slow" in "".join(state["warnings"]) for state in states)
    return seconds


def state_of(lab: Lab, host: int) -> dict[str, Any]:
    commands = f"auth {' '.join(ADMIN)};cluster-state json"
    text = lab.http.post(lab.instances[host].url, content=commands).text
    return dict(json.loads(text[text.index("{") :]))


def check_deadline(
    row: str, run: Callable[[], dict[str, float]], deadline: float = DEADLINE
) -> None:
    for attempt in range(1, ATTEMPTS + 1):
        seconds = run()
        figures = ", ".join(f"{name} {delay:.1f} s" for name, delay in seconds.items())
        print(f"measured: {row}: {figures}")
        if max(seconds.values()) <= deadline:
            return
        is_busy = os.getloadavg()[0] > (os.cpu_count() or 1)
        if not is_busy or attempt == ATTEMPTS:
            pytest.fail(f"the deadline of {deadline:g} s was missed: {figures}")
        warnings.warn(f"attempt {attempt} was late: {figures}", BusyMachineWarning, stacklevel=1)


@pytest.mark.sample(1)
@pytest.mark.parametrize(("role", "fault"), ALL_ROWS if CAMPAIGN else SAMPLE_ROWS)
def test_pages_resume_after_a_fault(lab: Lab, role: str, fault: str) -> None:
    check_deadline(f"{role} {fault}", lambda: run_row(lab, role, fault))


@pytest.mark.campaign
def test_pages_stay_connected_through_a_long_outage_of_postgresql(lab: Lab) -> None:
    check_deadline("long outage", lambda: run_long_outage(lab))


@pytest.mark.campaign
def test_slow_commits_of_postgresql_only_slow_the_pages(lab: Lab) -> None:
    # An upload needs several commits, and the one before it must end first.
    check_deadline("PostgreSQL slow", lambda: run_slow_commits(lab), 2 * DEADLINE)


@pytest.mark.campaign
def test_a_ban_reaches_a_user_whose_instance_has_lost_postgresql(lab: Lab) -> None:
    check_deadline("one instance loses PostgreSQL", lambda: run_ban(lab))


def test_the_ledger_notices_a_doubled_and_a_lost_write(lab: Lab) -> None:
    if not lab.acknowledged:
        lab.start_pages()
        lab.stop_pages()
    key = lab.acknowledged[-1]
    tab = lab.pages[0].tab
    tab.evaluate("(key) => lab.db.increment(key)", key)
    with pytest.raises(AssertionError, match=f"doubled: .*{key}"):
        lab.check_writes()
    tab.evaluate("(key) => lab.db.remove(key)", key)
    with pytest.raises(AssertionError, match=f"lost: .*{key}"):
        lab.check_writes()
    lab.acknowledged.remove(key)
