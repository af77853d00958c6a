"""Recovers a node's databases at its start, and tells the operator what was found."""

from twisted.logger import Logger

from nuntwist.base.heap import permanent_objects
from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.config import NodeConfig
from nuntwist.errors import (
    CorruptData,
    StartError,
    counted,
    damaged_file,
)
from nuntwist.interfaces import IStorage
from nuntwist.model.database import StoredDatabase
from nuntwist.model.ranges import matched_by
from nuntwist.server.copies import refuse_foreign_snapshots
from nuntwist.server.node import Node
from nuntwist.storage.data_directory import DiskFiles
from nuntwist.storage.recovery import SnapshotMismatch
from nuntwist.storage.snapshots.stores.kinds import BUILT_IN_STORAGES


def accept_torn_write(identity: NodeIdentity, storage: IStorage, last_index: int) -> bool:
    """Return whether a power cut can explain that the log is zeros after ``last_index``. If so, a
    member records that its log is incomplete, because a failing disk looks the same.

    :raise OSError: if that cannot be recorded.
    """
    hard_state = identity.hard_state
    flushed = [header.index for header in storage.held.values()]
    # A running member records an index that it has written, but not necessarily flushed.
    if hard_state.clean or hard_state.flushes or not hard_state.formed:
        flushed.append(hard_state.reached)
    if last_index < max(flushed, default=0):
        return False
    if hard_state.formed:
        identity.save(incomplete=True)
    return True


def accept_loss(identity: NodeIdentity) -> bool:
    """Return whether the node can get flushed entries that its log has lost from its replica set.
    A member then records that its log is incomplete.

    :raise OSError: if that cannot be recorded.
    """
    hard_state = identity.hard_state
    if hard_state.formed:
        identity.save(incomplete=True)
    return hard_state.is_replicated


def load_data(
    node: Node, files: DiskFiles, config: NodeConfig, identity: NodeIdentity, logger: Logger
) -> None:
    """Load the snapshots and replay the log.

    :raise StartError: if a file is damaged, or the snapshots do not match the log.
    """
    _check_log_kind(node, config, identity)
    refuse_foreign_snapshots(node, identity, files)
    directory = config.dbs_dir
    core = node.core
    began = core.clock.seconds()
    try:
        with permanent_objects():
            replayed = node.recover(files)
    except CorruptData as error:
        raise damaged_file(error, directory) from None
    except SnapshotMismatch:
        former = identity.hard_state.storage
        is_same_plugin = former == config.read_strategy and former not in BUILT_IN_STORAGES
        if is_same_plugin and not core.storage.held:
            raise StartError(
                f"The storage {former} is empty, but the log needs its snapshots. Nothing was"
                " changed: check the settings of that plugin, or restore a backup on a new node."
            ) from None
        if former in ("", config.read_strategy, config.write_strategy):
            raise
        raise StartError(
            f"NUN_STORAGE_STRATEGY is {config.read_strategy}, but this node has written its"
            f" snapshots to the storage {former}. Nothing was changed: set it to {former} again. To"
            " change the storage, move the data with `nun-db backup` and `nun-db restore`."
        ) from None
    catalogue = core.catalogue
    databases = [d for d in catalogue.by_id.values() if d is not catalogue.admin]
    if not databases and not core.oplog.last.index:
        logger.info("there are no databases in {where} yet", where=directory)
        return
    keys = sum(map(_client_keys, databases))
    rest = ""
    if unapplied := core.oplog.last.index - core.journal.index:
        rest = f"; {unapplied:,} more will be replayed once a primary has committed them"
    logger.info(
        "recovered {databases} with {keys} from {where} in {seconds:.2f} s, {replayed} of the"
        " log replayed{rest}",
        databases=counted(len(databases), "database"),
        keys=counted(keys, "key"),
        where=directory,
        seconds=core.clock.seconds() - began,
        replayed=counted(replayed, "entry", "entries"),
        rest=rest,
    )


def _check_log_kind(node: Node, config: NodeConfig, identity: NodeIdentity) -> None:
    """Refuse another kind of log, unless it has the entries of the former one, as a wrapper has."""
    state = identity.hard_state
    # Only a clean stop records where the log ends.
    expected_index = state.reached if state.clean else max(state.reached, 1)
    if state.oplog != config.oplog_strategy and node.core.oplog.last.index < expected_index:
        raise StartError(
            f"NUN_OPLOG_STRATEGY is {config.oplog_strategy}, but this node has written its entries"
            f" to the log {state.oplog}: set it to {state.oplog} again. To change the log, move the"
            " data with `nun-db backup` and `nun-db restore`."
        )


def _client_keys(database: StoredDatabase) -> int:
    """Count the keys of a database, except the internal ``$$`` keys. Call this only right after
    recovery, when there are no tombstones (markers of removed keys) that would be counted too."""
    if database.key_index.is_complete:
        return database.key_index.count(matched_by(b"*") + matched_by(b"$*"))
    return sum(key[:2] != b"$$" for shard in database.shards for key in shard)
