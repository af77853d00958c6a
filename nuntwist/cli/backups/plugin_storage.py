"""Opens the storage of a plugin for a subcommand that reads its snapshots without a node."""

from collections.abc import Iterator
from contextlib import closing, contextmanager

from twisted.internet.defer import execute

from nuntwist.config import NodeConfig
from nuntwist.interfaces import IStorage
from nuntwist.model.plugin_arguments.storage_setup import StorageSetup
from nuntwist.plugin_loading import starting
from nuntwist.storage.data_directory import DiskFiles
from nuntwist.storage.snapshots.stores.kinds import make_storage


@contextmanager
def open_plugin_storage(config: NodeConfig, node_id: int) -> Iterator[IStorage]:
    """Open the storage that the settings name. It is told that the node is not new, so that it
    takes over no other node's location.

    :raise StartError: if the plugin is missing or fails, also inside the ``with`` block.
    :raise CorruptData: if its snapshots are damaged.
    """
    files = DiskFiles(config.dbs_dir, create=False)
    setup = StorageSetup(config, files, in_thread=execute, is_new=False, node_id=node_id)
    storage = make_storage(setup)
    with starting(f"The storage {config.read_strategy}"):
        storage.open()
        with closing(storage):
            yield storage
