"""The state in memory becomes that of a copy: which databases stay, and who is told of what."""

from __future__ import annotations

import pytest

from nuntwist.base.log_entry import ADMIN_ID, REMOVE, SET, LogEntry
from nuntwist.cluster.full_sync.messages import SyncBegin
from nuntwist.cluster.full_sync.state_file import StateLoader
from nuntwist.cluster.full_sync.state_swap import differ, is_same
from nuntwist.database.catalogue import Catalogue
from nuntwist.database.database import Database
from nuntwist.storage.backups.backup import Backup
from nuntwist.testing import MemoryNode
from tests.support.memory_sets.full_sync_pair import swap_of


def entry(value: bytes | None, version: int = 1) -> LogEntry:
    return (value, version, 5, 70, SET if value is not None else REMOVE, 3, b"k")


@pytest.mark.parametrize(
    ("old", "new", "told"),
    [
        (None, None, False),
        (None, entry(b"1"), True),
        (entry(b"1"), None, True),
        # A tombstone and nothing are the same to who watches.
        (None, entry(None), False),
        (entry(None), None, False),
        (entry(None), entry(b"1"), True),
        (entry(b"1"), entry(b"1"), False),
        (entry(b"1"), entry(b"2"), True),
        (entry(b"1"), entry(b"1", 2), True),
    ],
)
def test_who_watches_is_told_of_another_value_or_version(
    old: LogEntry | None, new: LogEntry | None, told: bool
) -> None:
    assert differ(old, new) is told


def admin_with(name: bytes, stamp: int | None) -> Database:
    """A ``$admin`` that has, or has not, the entry of a database."""
    admin = Database(ADMIN_ID, b"$admin", b"newer")
    if stamp is not None:
        admin.store((b"{}", 0, 3, stamp, SET, ADMIN_ID, name))
    return admin


@pytest.mark.parametrize(
    ("here", "there", "same"),
    [
        (70, 70, True),
        (70, 71, False),
        # A stamp of 0 is not known.
        (0, 71, True),
        (70, 0, True),
        (None, None, True),
        (70, None, False),
        (None, 70, False),
    ],
)
def test_a_database_is_the_same_where_it_was_made_by_the_same_operation(
    here: int | None, there: int | None, same: bool
) -> None:
    old, new = Database(3, b"d", b"newer"), Database(3, b"d", b"newer")
    assert is_same(admin_with(b"d", here), admin_with(b"d", there), old, new) is same


def test_another_name_or_none_is_another_database() -> None:
    admin, old = admin_with(b"d", 70), Database(3, b"d", b"newer")
    assert not is_same(admin, admin, old, Database(3, b"e", b"newer"))
    assert not is_same(admin, admin, old, None)


def copy_of(node: MemoryNode) -> StateLoader:
    """The whole state, staged."""
    journal, databases = node.node.pipeline.journal, list(node.node.catalogue.by_id.values())
    backup = Backup(node.node.catalogue, journal, databases, for_member=True)
    ends = tuple((database.number, database.last_index) for database in databases)
    staged = StateLoader(SyncBegin(1, journal.oplog.last, journal.stamps.last, ends), Catalogue())
    while data := backup.read():
        staged.feed(data)
    assert staged.complete
    return staged


def test_what_stays_is_the_same_object_and_who_watches_is_told_afterwards() -> None:
    there, here = MemoryNode(), MemoryNode()
    for node in (there, here):
        node.admin("create-db d t", "use-db d t", "set same 1", "set other 1", "set gone 1")
    there.admin("use-db d t", "set other 2", "remove gone")
    there.admin("create-db more t")
    here.admin("create-db lost t")
    watcher = here.tcp()
    watcher.ask("use-db d t")
    for key in ("same", "other", "gone"):
        watcher.ask(f"watch {key}")
    catalogue = here.node.catalogue
    database = catalogue.by_name[b"d"]
    here.settle()
    coming = copy_of(there)
    here.oplog.replace(coming.begin.position, lambda: None)
    assert swap_of(here).run(coming) == 2
    assert catalogue.by_name.keys() == there.node.catalogue.by_name.keys()
    assert b"lost" not in catalogue.by_name
    assert catalogue.by_name[b"d"] is catalogue.by_id[database.number] is database
    assert database.value(b"other") == b"2"
    here.settle()
    assert sorted(watcher.received().split("\n")[:-1]) == [
        "changed other 2",
        "changed-version other 1 2",
        "removed gone",
    ]


def test_watches_of_patterns_and_of_pages_end() -> None:
    there, here = MemoryNode(), MemoryNode()
    for node in (there, here):
        node.admin("create-db d t", "use-db d t", "set card1 1")
    there.admin("use-db d t", "set card1 2")
    lines, page = here.tcp(), here.page("d", "t")
    lines.ask("use-db d t")
    lines.ask("watch card*")
    page.call("watch", patterns=["card1"])
    page.changes()
    coming = copy_of(there)
    here.oplog.replace(coming.begin.position, lambda: None)
    swap_of(here).run(coming)
    here.settle()
    assert lines.received() == "error the node got a full sync: connect and watch again \n"
    assert lines.closed
    assert page.changes() == []
    assert page.closed


def synced() -> MemoryNode:
    """A node that has the database ``d`` from a full sync alone."""
    there, here = MemoryNode(), MemoryNode()
    there.admin("create-db d t arbiter", "use-db d t", "set-safe k 5 old")
    coming = copy_of(there)
    here.oplog.replace(coming.begin.position, lambda: None)
    swap_of(here).run(coming)
    return here


def test_arbiters_serve_a_database_that_came_with_a_full_sync() -> None:
    node = synced()
    arbiter = node.admin("use-db d t", "arbiter")
    node.admin("use-db d t", "set-safe k 1 new")
    assert " d 6 k old new" in arbiter.received()


def test_keys_expire_in_a_database_that_came_with_a_full_sync() -> None:
    node = synced()
    node.page("d", "t").call("set", key="short", value=1, ttl_ms=1000)
    reader = node.admin("use-db d t")
    assert reader.ask("get short") == "value 1\nok \n"
    node.clock.advance(2.0)
    assert reader.ask("get short") == "value <Empty>\nok \n"
