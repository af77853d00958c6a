"""A storage that keeps the snapshots on another disk than the log.

    NUN_STORAGE_STRATEGY=other-disk OTHER_DISK=/mnt/second/snapshots twistd -n nundb

The file ``owner`` keeps other nodes out of that directory.
"""

import os
from pathlib import Path

from twisted.plugin import IPlugin
from zope.interface import implementer

from nuntwist.errors import StartError, StorageUnavailable
from nuntwist.interfaces import IStorage, IStorageKind
from nuntwist.plugins import DiskFiles, DiskStorage, StorageSetup


class OwnedStorage(DiskStorage):
    def __init__(self, directory: str, setup: StorageSetup):
        super().__init__(DiskFiles(directory), setup.in_thread)
        self.owner = Path(directory, "owner")
        self.setup = setup

    def check_owner(self, error_type):
        if not self.owner.exists() or self.owner.read_text() != str(self.setup.node_id):
            raise error_type(
                f"{self.owner.parent} belongs to another node. If it is this node's own copy"
                " of the snapshots, delete the file owner there. If a test node has used it,"
                ' see "The location was taken" in the reference of plugins.'
            )

    def open(self):
        if self.setup.is_new or not self.owner.exists():
            self.owner.write_text(str(self.setup.node_id))
        self.check_owner(StartError)
        super().open()

    def begin(self, header, changed):
        self.check_owner(StorageUnavailable)
        return super().begin(header, changed)


@implementer(IPlugin, IStorageKind)
class OtherDisk:
    name = "other-disk"

    def make(self, setup: StorageSetup) -> IStorage:
        directory = os.environ.get("OTHER_DISK")
        if not directory:
            raise StartError("Set OTHER_DISK to the directory of the snapshots.")
        return OwnedStorage(directory, setup)


other_disk = OtherDisk()
