"""An offline restore holds one copy of a database in memory, and the old one stays on the disk."""

import base64

import pytest
from twisted.internet.defer import execute

from nuntwist.base.file_access import Files
from nuntwist.base.limits import Limits
from nuntwist.server.node import Node
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.backups import archive_of, restore
from tests.support.memory_nodes.simulated_files import SimulatedFiles

OLD = "o" * 60_000
NEW = "n" * 60_000


def archive(value: str) -> bytes:
    return archive_of("d", [("$$token", "tok", 0), ("k", value, 0)])


def start(files: SimulatedFiles, *, offline: bool = False) -> MemoryNode:
    recover = Node.recover

    def recover_for_restore(node: Node, files: Files) -> int:
        node.restrict_to_restore(frozenset([b"d"]))
        return recover(node, files)

    files.restart(power_lost=True)
    oplog = FileOplog(files, 1, execute, 1 << 30, "disk", print)
    with pytest.MonkeyPatch.context() as patch:
        if offline:
            patch.setattr(Node, "recover", recover_for_restore)
        return MemoryNode(oplog, DiskStorage(files, execute), Limits(memory=100_000))


def value_in(node: MemoryNode) -> str:
    return (node.core.catalogue.by_name[b"d"].value(b"k") or b"").decode()


@pytest.fixture
def files() -> SimulatedFiles:
    files = SimulatedFiles()
    node = start(files)
    assert restore(node.admin(), archive(OLD))[0].startswith("restored")
    assert "--offline" in restore(node.admin(), archive(NEW), "force")[0]
    node.core.snapshots.take_changed()
    node.settle()
    return files


def test_an_interrupted_restore_leaves_the_old_data_and_can_be_repeated(
    files: SimulatedFiles,
) -> None:
    node = start(files, offline=True)
    admin = node.admin()
    admin.ask("restore-begin force")
    assert admin.ask(f"restore-write 1 {base64.b64encode(archive(NEW)).decode()}") == "ok \n"
    node.core.snapshots.take_changed()
    node.settle()
    assert value_in(start(files.copy())) == OLD

    node = start(files, offline=True)
    assert value_in(node) == ""
    assert restore(node.admin(), archive(NEW), "force")[0].startswith("restored")
    assert value_in(start(files)) == NEW


def test_a_database_with_writes_after_its_snapshot_is_loaded(files: SimulatedFiles) -> None:
    admin = start(files).admin()
    restore(admin, archive_of("d", [("later", "1", 0)]), "merge")
    assert value_in(start(files, offline=True)) == OLD


def test_an_unloaded_database_never_replaces_its_snapshot(files: SimulatedFiles) -> None:
    node = start(files, offline=True)
    failures: list[object] = []
    database = node.core.catalogue.by_name[b"d"]
    node.core.snapshots.take([database], whole=True).addErrback(failures.append)
    node.settle()
    assert failures
    assert value_in(start(files)) == OLD
