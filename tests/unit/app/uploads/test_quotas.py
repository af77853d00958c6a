"""The daily quota of an address: its default, and what a refusal says."""

from pathlib import Path
from typing import Any

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.features.files.stores import FolderStore, MemoryStore
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.rules import Site
from tests.support.memory_nodes.stored_files import RULES, attach

MIB = 1 << 20
GIB = 1 << 30
GUEST_RULES = '\nauth.anonymous = "99/hour"' + RULES


def ask(site: Site, size: int) -> Any:
    page = site.node.page()
    page.call("login", database="d")
    return page.call("upload", key="photos/new", size=size)


def wait(site: Site, minutes: int) -> None:
    for _ in range(minutes):
        site.node.clock.advance(60)


@pytest.mark.parametrize(
    ("is_folder", "setting", "quota"),
    [(True, "", 4 * GIB), (False, "", GIB), (True, 'auth.file_quota = "1GiB"', GIB)],
)
def test_the_default_depends_on_the_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_folder: bool, setting: str, quota: int
) -> None:
    monkeypatch.setattr(FolderStore, "room", lambda _: 77 * GIB)
    store = FolderStore(str(tmp_path)) if is_folder else MemoryStore()
    rules = setting + GUEST_RULES.replace("file = {}", 'file.max_bytes = "9GiB"')
    site = Site(rules, MemoryNode(file_store=store))
    with capturedLogs() as events:
        assert ask(site, quota + 1)["message"].endswith(f"{quota:,} bytes a day")
    (line,) = [text for text in map(formatEvent, events) if "raise [auth] file_quota" in text]
    assert "block" not in line
    assert "url" in ask(site, quota)


@pytest.mark.parametrize(("size", "hours"), [(MIB, 15), (2 * MIB, 20)])
@pytest.mark.parametrize(("quota", "room"), [("2MiB", None), ("1GiB", 8 * MIB)])
def test_a_refused_upload_fits_at_the_time_that_it_was_told(
    monkeypatch: pytest.MonkeyPatch, quota: str, room: int | None, size: int, hours: int
) -> None:
    monkeypatch.setattr(MemoryStore, "room", lambda _: room)
    site = Site(f'auth.file_quota = "{quota}"{GUEST_RULES}')
    for key in ("photos/1", "photos/2"):
        attach(site.node, key, bytes(MIB), site.visitor("ann"))
        wait(site, minutes=300)
    assert "retry_after_ms" not in ask(site, 2 * MIB + 1)["data"]
    refusal = ask(site, size)
    assert refusal["data"]["kind"] == "too_large"
    assert not refusal["data"].get("retry")
    assert refusal["message"].endswith(f"within {hours} hours")
    wait(site, minutes=refusal["data"]["retry_after_ms"] // 60_000 - 61)
    assert "url" not in ask(site, size)
    wait(site, minutes=61)
    assert "url" in ask(site, size)
