"""The room that unfinished uploads take, and when it is freed."""

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from nuntwist.app.uploads.unfinished import IDLE_SECONDS, POLL_SECONDS
from nuntwist.base.limits import Limits
from nuntwist.core.sessions.identity import SessionIdentity
from nuntwist.features.files.stores import FolderStore
from nuntwist.model.access.tokens.login_throttle import address_of
from nuntwist.model.file_records import StoredFiles
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.memory_nodes.rules import Site
from tests.support.memory_nodes.stored_files import RULES, content

MIB = 1 << 20
POLLS = int(IDLE_SECONDS / POLL_SECONDS) + 1


def ask(page: PageConnection, size: int = 400 * MIB) -> Any:
    return page.call("upload", key="photos/1", size=size)


def site_with(**options: Any) -> Site:
    return Site(RULES.replace("file = {}", 'file.max_bytes = "1GiB"'), MemoryNode(**options))


def id_of(ticket: Any) -> str:
    return str(ticket["url"].partition("?")[0][-32:])


def put(site: Site, ticket: Any, offset: int = 0, data: bytes = b"a") -> bool:
    return (
        b'"offset"'
        in site.node.request(b"PUT", data, f"{ticket['url']}&offset={offset}".encode())[1]
    )


def files_of(site: Site) -> StoredFiles:
    return site.node.core.catalogue.by_name[b"d"].files


@pytest.fixture
def small_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    """A node with room for 2 MiB of files."""

    def disk_usage(path: Path) -> object:
        used = sum(file.stat().st_size for file in tmp_path.rglob("?" * 32))
        return SimpleNamespace(total=4 * MIB, free=3 * MIB - used)

    monkeypatch.setattr("shutil.disk_usage", disk_usage)
    return site_with(file_store=FolderStore(str(tmp_path)))


def test_a_cancelled_upload_frees_its_room_even_during_a_backup() -> None:
    site = site_with()
    site.node.admin("files-hold x")
    page = site.visitor("ann")
    for _ in range(3):
        ticket = ask(page)
        assert put(site, ticket)
        assert page.call("cancel_upload", url=ticket["url"]) == {}
        assert not put(site, ticket)
    assert vars(files_of(site)) == vars(StoredFiles())
    assert not site.node.node.files.store.progress(b"d")


def test_cancelling_needs_the_ticket_and_spares_a_stored_file() -> None:
    site = site_with()
    page = site.visitor("ann")
    ticket = ask(page, 1)
    for url, kind in ("a", "invalid"), (ticket["url"][:-32] + "0" * 32, "forbidden"):
        assert page.call("cancel_upload", url=url)["data"]["kind"] == kind
    _, body = site.node.request(b"PUT", b"a", f"{ticket['url']}&offset=0".encode())
    site.set({"photos/1": {"file": {"receipt": json.loads(body)["receipt"]}}})
    page.call("cancel_upload", url=ticket["url"])
    assert content(site.node, "photos/1") == b"a"


@pytest.mark.parametrize("quota", ["address", "database"])
def test_only_an_idle_upload_gives_way_and_only_when_room_is_short(quota: str) -> None:
    site = site_with(limits=Limits(file_bytes=1024 * MIB))

    def page() -> PageConnection:
        return site.visitor("ann") if quota == "address" else site.node.page("d", "t")

    idle, active = ask(page()), ask(page())
    for offset in range(POLLS):
        assert quota in ask(page())["message"]
        assert put(site, active, offset)
        site.node.clock.advance(POLL_SECONDS)
    assert "url" in ask(page(), 1)
    assert id_of(idle) in files_of(site).unfinished
    assert "url" in ask(page())
    assert quota in ask(page())["message"]
    assert (put(site, idle), put(site, active)) == (False, True)


def test_idle_uploads_leave_a_full_disk(small_disk: Site) -> None:
    assert put(small_disk, ask(small_disk.admin, 2 * MIB), data=bytes(MIB))
    assert "disk space" in ask(small_disk.admin, 2 * MIB)["message"]
    for _ in range(POLLS):
        small_disk.node.clock.advance(POLL_SECONDS)
    assert small_disk.node.node.files.room() == 2 * MIB


def test_one_address_gets_a_quarter_of_the_disk(small_disk: Site) -> None:
    page = small_disk.visitor("ann")
    for _ in range(2):
        assert put(small_disk, ask(page, MIB // 4), data=bytes(MIB // 4))
    assert "of the free disk" in ask(page, 1)["message"]
    assert "url" in ask(small_disk.back_end, MIB)


def test_an_ipv6_network_reserves_two_quotas(monkeypatch: pytest.MonkeyPatch) -> None:
    page = site_with().visitor("ann")

    def is_admitted(host: str) -> bool:
        monkeypatch.setattr(SessionIdentity, "charged_address", address_of(f"[{host}]:1"))
        return "url" in ask(page, 1024 * MIB)

    hosts = "2001:db8::1", "2001:db8:0:1::1", "2001:db8:0:ff00::1", "2001:db8:1::1"
    assert list(map(is_admitted, hosts)) == [True, True, False, True]
