"""After ``snapshot true`` and ``oplog-clean``, no file of a node holds a removed value."""

import errno
from base64 import b64encode
from contextlib import suppress
from itertools import count

import pytest

from nuntwist.errors import CorruptData, StartError
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.segment import CLEANED
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.storage.snapshots.stores.manifest import manifest_name
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.held_threads import Threads
from tests.support.memory_nodes.restarts import killed, start, state, using
from tests.support.memory_nodes.simulated_files import SimulatedFiles, Stopped
from tests.support.memory_sets.all_roles import KINDS, PRIMARY, READER, SECONDARY, AllRoles
from tests.support.memory_sets.sites import World

SECRET = "ada.lovelace@example.org"
WRITE = ("create-db d t", "use-db d t", "set other 1", f"set k {SECRET}", "snapshot")
ERASE = ("snapshot true d", "oplog-clean")


def holders(files: SimulatedFiles) -> list[str]:
    """Return the files that have the secret, as text or as base64 at any alignment."""
    text = SECRET.encode()
    forms = [text, *(b64encode(text[shift : shift + 18]) for shift in range(3))]
    return [name for name, data in files.contents.items() if any(form in data for form in forms)]


@pytest.fixture
def files() -> SimulatedFiles:
    """Return the files of a node whose log and snapshot still hold a removed value."""
    files = SimulatedFiles()
    start(files).admin(*WRITE, "remove k")
    assert len(holders(files)) == 2
    return killed(files)


def test_cleaning_removes_the_last_record_too_but_keeps_its_position(files: SimulatedFiles) -> None:
    node = start(files)
    using(node).send(f"set k {SECRET}\nremove k")
    node.admin(*ERASE)
    assert holders(files) == []
    restarted = start(killed(files))
    assert restarted.oplog.last == node.oplog.last
    assert state(restarted) == state(node)


def test_a_dropped_database_is_erased(files: SimulatedFiles) -> None:
    start(files).admin("drop-db d", "oplog-clean")
    assert holders(files) == []


@pytest.mark.parametrize("durability", ["os", "interval", "disk"])
@pytest.mark.parametrize("database", ["d", "idle"])
def test_a_value_is_erased_although_other_writes_begin_at_any_step(
    files: SimulatedFiles, durability: str, database: str
) -> None:
    for first in count():
        disk = killed(files)
        threads = Threads()
        oplog = FileOplog(disk, 1, threads, durability=durability)
        node = MemoryNode(oplog, DiskStorage(disk, threads))
        admin = node.admin("create-db idle t", "snapshot false idle", "use-db d t", "set other 2")
        writer = using(node, database)
        threads.hold = True
        admin.send("\n".join(ERASE))
        responses = ""
        step = 0
        while responses.count("ok \n") < len(ERASE):
            if step >= first:
                writer.send(f"set n {step}")
            threads.run_one()
            node.settle()
            responses += admin.received()
            assert "error" not in responses
            step += 1
        assert holders(disk) == []
        oplog.close()
        assert state(start(killed(disk))) == state(node)
        if first >= step:
            break


def test_a_crash_at_any_step_keeps_the_data_and_the_position(files: SimulatedFiles) -> None:
    for steps in count():
        disk = killed(files)
        node = start(disk)
        node.admin("snapshot true d|$admin")
        last = node.oplog.last
        disk.stop_at = disk.steps + steps
        with suppress(Stopped):
            node.oplog.rotate().addCallback(node.oplog.forget, 0).addErrback(
                lambda failure: failure.trap(Stopped)
            )
        restarted = start(killed(disk))
        assert restarted.oplog.last == last
        assert state(restarted) == state(node)
        if node.oplog.count == 0:
            break


@pytest.mark.parametrize("call", ["open", "rename", "remove"])
def test_a_failure_is_reported_and_cleaning_can_be_repeated(
    files: SimulatedFiles, call: str
) -> None:
    node = start(files)
    admin = node.admin("snapshot true d")
    files.failing[call] = errno.EACCES
    assert admin.ask("oplog-clean").startswith("error ")
    files.failing.clear()
    node.admin("oplog-clean")
    assert holders(files) == []


def test_a_start_still_notices_a_missing_snapshot(files: SimulatedFiles) -> None:
    node = start(files)
    node.admin(*ERASE)
    del files.contents[manifest_name(node.core.catalogue.by_name[b"d"].number)]
    with pytest.raises(StartError, match="is missing"):
        start(killed(files))


def test_a_damaged_position_file_stops_the_start_until_it_is_deleted(files: SimulatedFiles) -> None:
    node = start(files)
    node.admin(*ERASE)
    files.contents[CLEANED][0] ^= 1
    with pytest.raises(CorruptData, match=CLEANED):
        start(killed(files))
    del files.contents[CLEANED]
    assert state(start(killed(files))) == state(node)


def test_the_saved_response_to_a_failed_conditional_write_does_not_keep_the_value() -> None:
    files = SimulatedFiles()
    node = start(files)
    node.admin(*WRITE)
    page = node.page()
    page.call("login", database="d", token="t", session="s" * 32)
    assert page.call("set", key="k", value=1, if_exists=False, once=1)["data"]["value"] == SECRET
    node.admin("use-db d t", "remove k", *ERASE)
    assert holders(files) == []


@pytest.mark.parametrize("kind", KINDS)
def test_each_node_of_a_replica_set_is_cleaned_and_restarts_without_a_full_sync(kind: str) -> None:
    nodes = AllRoles(kind, "primary")
    nodes.admin(PRIMARY, *WRITE, "remove k")
    nodes.until(nodes.is_equal)
    for place, node in nodes.nodes.items():
        assert holders(node.disk)
        nodes.admin(place, *ERASE)
        assert holders(node.disk) == []
    for node in nodes.nodes.values():
        node.crash()
    nodes.start(*nodes.nodes)
    nodes.until(
        lambda: all(node.core.replica_set.why_unavailable() is None for node in nodes.running())
    )
    nodes.admin(SECONDARY, "use-db d t", "increment other")
    nodes.until(nodes.is_equal)
    for node in nodes.running():
        assert node.core.catalogue.by_name[b"d"].value(b"other") == b"2"
        assert node.core.counters.full_syncs == 0


def test_a_value_in_the_file_of_a_full_sync_is_erased() -> None:
    nodes = AllRoles("majority", "primary")
    reader = nodes.nodes[READER]
    reader.crash()
    nodes.admin(PRIMARY, *WRITE, "oplog-clean")
    nodes.start(READER)
    nodes.until(lambda: "full-sync" in holders(reader.disk))
    nodes.admin(PRIMARY, "use-db d t", "remove k")
    nodes.until(nodes.is_equal)
    nodes.admin(READER, *ERASE)
    assert holders(reader.disk) == []


def test_linked_sites_erase_both_values_of_a_conflict() -> None:
    world = World()
    main = world.site("main")
    ship = world.site("ship")
    ship.link(main)
    world.cut(ship)
    for site in (main, ship):
        site.do(f"set k {SECRET}.{site.name}")
    world.heal()
    assert main.conflicts()
    main.do("remove k")
    world.run()
    for site in (main, ship):
        site.do("snapshot true", "oplog-clean")
        assert holders(site.files) == []
    ship.stop()
    ship.start()
    ship.do("set later 1")
    world.heal()
    assert main.values() == ship.values() == {"later": "1"}
