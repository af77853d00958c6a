"""The argument of ``IStorageKind.make``."""

from dataclasses import dataclass

from nuntwist.base.file_access import Files, InThread
from nuntwist.config import NodeConfig


@dataclass(frozen=True, slots=True)
class StorageSetup:
    """The parts of a node that a storage may use.

    :ivar config: the settings of the node; ``config.dbs_dir`` is the path of the data directory.
    :ivar files: the data directory, as an argument for ``DiskStorage``.
    :ivar in_thread: ``in_thread(function, *arguments)`` returns a Deferred of the call's result.
        For a plugin, all calls run in one thread, in order.
    :ivar is_new: whether the node has never had data.
    :ivar may_be_copy: whether the data directory is a declared copy that has never uploaded to S3.
        A plugin needs only ``node_id`` to tell a copy from its original.
    :ivar node_id: the id of the node. A moved data directory keeps it, and a declared copy has a
        new one.
    """

    config: NodeConfig
    files: Files
    in_thread: InThread
    is_new: bool
    may_be_copy: bool = False
    node_id: int = 0
