"""A full sync replaces the state in memory: which databases are reused, and who is notified."""

import pytest

from nuntwist.base.log_entry import ADMIN_ID, REMOVE, SET, LogEntry
from nuntwist.cluster.full_sync.messages import SyncBegin
from nuntwist.cluster.full_sync.state_file import StateLoader
from nuntwist.cluster.full_sync.state_swap import differ, is_same
from nuntwist.core.snapshots.backup import Backup
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import StoredDatabase
from nuntwist.testing import MemoryNode
from tests.support.memory_sets.full_sync_pair import swap_of


def entry(value: bytes | None, version: int = 1) -> LogEntry:
    return LogEntry(value, version, 5, 70, SET if value is not None else REMOVE, 3, b"k")


@pytest.mark.parametrize(
    ("old", "new", "is_notified"),
    [
        (None, None, False),
        (None, entry(b"1"), True),
        (entry(b"1"), None, True),
        # To a watcher, a tombstone and a missing key look the same, so this is not a change.
        (None, entry(None), False),
        (entry(None), None, False),
        (entry(None), entry(b"1"), True),
        (entry(b"1"), entry(b"1"), False),
        (entry(b"1"), entry(b"2"), True),
        (entry(b"1"), entry(b"1", 2), True),
    ],
)
def test_two_entries_differ_for_a_watcher_only_in_their_value_or_version(
    old: LogEntry | None, new: LogEntry | None, is_notified: bool
) -> None:
    assert differ(old, new) is is_notified


def admin_with(name: bytes, stamp: int | None) -> StoredDatabase:
    """Return an ``$admin`` database with an entry for ``name``, or without if ``stamp`` is None."""
    admin = StoredDatabase(ADMIN_ID, b"$admin", b"newer")
    if stamp is not None:
        admin.store(LogEntry(b"{}", 0, 3, stamp, SET, ADMIN_ID, name))
    return admin


@pytest.mark.parametrize(
    ("here", "there", "same"),
    [
        (70, 70, True),
        (70, 71, False),
        # A timestamp of 0 means unknown, and matches any other.
        (0, 71, True),
        (70, 0, True),
        (None, None, True),
        (70, None, False),
        (None, 70, False),
    ],
)
def test_two_databases_are_the_same_if_their_creation_timestamps_match(
    here: int | None, there: int | None, same: bool
) -> None:
    old, new = StoredDatabase(3, b"d", b"newer"), StoredDatabase(3, b"d", b"newer")
    assert is_same(admin_with(b"d", here), admin_with(b"d", there), old, new) is same


def test_a_missing_or_differently_named_database_is_not_the_same() -> None:
    admin, old = admin_with(b"d", 70), StoredDatabase(3, b"d", b"newer")
    assert not is_same(admin, admin, old, StoredDatabase(3, b"e", b"newer"))
    assert not is_same(admin, admin, old, None)


def copy_of(node: MemoryNode) -> StateLoader:
    """Return a loader that holds a complete copy of the state of a node."""
    journal, databases = node.core.pipeline.journal, list(node.core.catalogue.by_id.values())
    backup = Backup(node.core.catalogue, journal, databases, for_member=True)
    ends = tuple((database.number, database.last_index) for database in databases)
    staged = StateLoader(SyncBegin(1, journal.oplog.last, journal.stamps.last, ends), Catalogue())
    while data := backup.read():
        staged.feed(data)
    assert staged.complete
    return staged


def test_a_surviving_database_keeps_its_object_and_its_watchers_are_notified() -> None:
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
    catalogue = here.node.core.catalogue
    database = catalogue.by_name[b"d"]
    here.settle()
    coming = copy_of(there)
    here.oplog.replace(coming.begin.position, lambda: None)
    assert swap_of(here).run(coming) == 2
    assert catalogue.by_name.keys() == there.node.core.catalogue.by_name.keys()
    assert b"lost" not in catalogue.by_name
    assert catalogue.by_name[b"d"] is catalogue.by_id[database.number] is database
    assert database.value(b"other") == b"2"
    here.settle()
    assert sorted(watcher.received().split("\n")[:-1]) == [
        "changed other 2",
        "changed-version other 1 2",
        "removed gone",
    ]


def test_clients_with_pattern_watches_or_json_watches_are_disconnected() -> None:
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
    """Return a node that received the database ``d`` only through a full sync."""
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
