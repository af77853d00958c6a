"""Offline tabs lose no write under random faults of the tabs, the network and the node."""

from pathlib import Path

import pytest

from tests.support.browsers.browser import SECONDS
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.tabs import MODULE, STORAGE_FAULTS, act_at_random, open_tabs
from tests.support.cases import CAMPAIGN, seeds
from tests.support.processes.harness import wait_until

PLANTED = {
    "repeated": ("outbox.js", "sent && { session, once, sent, retryToken }", "{}"),
    "lost": ("nuntwist.js", 'this.#events.emit("error", error, { method, params })', "0"),
    "overtaken": ("requests.js", "queue.sort(byStamp)", "queue"),
    "dropped": ("requests.js", "session, backlog }", "session }"),
    "excused": ("requests.js", "sent && request.isUnnumbered", "sent"),
    "cache": (
        "cache.js",
        "{ key, value, version,",
        "{ key, value: value === 1 ? 2 : value, version,",
    ),
}
"""Bugs to plant in the JavaScript client, keyed by the violation that the checker must report.

Each is a file of the JavaScript client, a text in that file, and the text's replacement.
"""


@pytest.mark.parametrize("seed", seeds(1))
def test_each_write_runs_once_and_in_order_under_random_faults(seed: int, tmp_path: Path) -> None:
    with open_tabs(tmp_path) as tabs:
        act_at_random(tabs, seed, rounds=3 if CAMPAIGN else 1)
        faults = tabs.finish()
    assert not faults, "\n".join(faults)


@pytest.mark.parametrize("after", range(4) if CAMPAIGN else [0])
@pytest.mark.parametrize("fault", [*STORAGE_FAULTS, "is full"] if CAMPAIGN else ["closes"])
@pytest.mark.parametrize("page", ["same", "next"] if CAMPAIGN else ["same"])
def test_stored_writes_run_once_if_the_storage_fails(
    page: str, fault: str, after: int, tmp_path: Path
) -> None:
    with open_tabs(tmp_path) as tabs:
        tabs.switch("refuses")
        tabs.wait("a", "db.status === 'offline'")
        tabs.write("a", ["increment", "set"])
        if page == "next":
            tabs.write_on_leaving("a", ["increment"])
            tabs.reload("a")
        tabs.break_storage("a", fault, after=after)
        tabs.write("a", ["transaction"])
        faults = tabs.finish("a")
    assert not faults, "\n".join(faults)


def test_a_page_that_returns_without_storage_sends_its_writes_later(tmp_path: Path) -> None:
    with open_tabs(tmp_path) as tabs:
        tabs.switch("refuses")
        tabs.wait("a", "db.status === 'offline'")
        tabs.write("a", ["increment"])
        tabs.break_storage("a", "closes")
        tabs.write("a", ["increment"])
        tabs.wait("a", "!db.durable")
        tabs.leave("a")
        tabs.switch("open")
        tabs.wait("a", "db.status === 'online'")
        tabs.mend_storage("a")
        wait_until(lambda: len(tabs.entries()) == 2, "the increments")
        faults = tabs.finish("a")
    assert not faults, "\n".join(faults)


@pytest.mark.campaign
@pytest.mark.parametrize("ending", ["reload", "restart"])
def test_a_page_that_returns_to_a_hanging_storage_keeps_its_new_writes(
    ending: str, tmp_path: Path
) -> None:
    with open_tabs(tmp_path) as tabs:
        tabs.switch("refuses")
        tabs.wait("a", "db.status === 'offline'")
        (earlier,) = tabs.write("a", ["increment"])
        tabs.break_storage("a", "hangs")
        tabs.leave("a")
        (later,) = tabs.write("a", ["increment"])
        tabs.wait("a", f"db.id !== '{earlier.session}'")
        if ending == "reload":
            tabs.reload("a")
        else:
            tabs.restart()
        faults = tabs.finish("a")
    assert not faults, "\n".join(faults)
    assert (earlier.runs, later.runs) == (1, 1)


@pytest.mark.parametrize("fault", [*PLANTED, "none"] if CAMPAIGN else ["repeated"])
def test_a_planted_fault_is_found(fault: str, tmp_path: Path) -> None:
    name, text, replacement = PLANTED.get(fault, ("outbox.js", "", ""))
    with open_tabs(tmp_path, {**MODULE, name: MODULE[name].replace(text, replacement)}) as tabs:
        tabs.switch("drops answers")
        tabs.write("a", ["increment"] * 5)
        wait_until(lambda: len(tabs.entries()) == 5, "the increments")
        tabs.switch("refuses")
        tabs.wait("a", "db.status === 'offline'")
        tabs.write("a", ["refused", *["transaction"] * 30])
        tabs.reload("a")
        tabs.write("a", ["set", "add"])
        faults = tabs.finish("a", patience=3 if fault == "cache" else SECONDS)
    assert fault in {one.partition(":")[0] for one in faults or ["none"]}, faults


def test_each_planted_fault_matches_the_source_of_the_client() -> None:
    assert [fault for fault, (name, text, _) in PLANTED.items() if text not in MODULE[name]] == []
