"""Instances heal themselves when a host fails. docs/reference/instances.md has the results."""

from __future__ import annotations

import itertools
import os
import time
import warnings
from collections.abc import Iterator

import pytest

from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.cases import CAMPAIGN
from tests.support.lab.hosts import FAULTS, POSTGRES, S3, Lab, running_lab
from tests.support.processes.steady import BusyMachineWarning

DEADLINE = 20.0
"""Everything must work again this many seconds after a healthy path exists."""
OUTAGE_SECONDS = 10.0 if CAMPAIGN else 3.0
"""How long the lab waits before it promotes the standby, or brings S3 back."""
ATTEMPTS = 3
ALL_ROWS = list(itertools.product(("PostgreSQL", "primary", "secondary", "S3"), FAULTS))
SAMPLE_ROWS = [("PostgreSQL", "silent"), ("primary", "frozen"), ("secondary", "silent")]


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
    # The pages still write while a lost instance returns with the requests that it had received.
    lab.wait_until_ready()
    lab.stop_pages()
    lab.check_writes()
    return seconds


@pytest.mark.parametrize(("role", "fault"), ALL_ROWS if CAMPAIGN else SAMPLE_ROWS)
def test_pages_resume_after_a_fault(lab: Lab, role: str, fault: str) -> None:
    for attempt in range(1, ATTEMPTS + 1):
        seconds = run_row(lab, role, fault)
        figures = ", ".join(f"{name} {delay:.1f} s" for name, delay in seconds.items())
        print(f"measured: {role} {fault}: {figures}")
        if max(seconds.values()) <= DEADLINE:
            return
        is_busy = os.getloadavg()[0] > (os.cpu_count() or 1)
        if not is_busy or attempt == ATTEMPTS:
            pytest.fail(f"the deadline of {DEADLINE:g} s was missed: {figures}")
        warnings.warn(f"attempt {attempt} was late: {figures}", BusyMachineWarning, stacklevel=1)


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
