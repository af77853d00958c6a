"""Moves the data of an instance aside once an operator has accepted a loss of writes.

Such data may have writes that the log in PostgreSQL lacks, so the node could not continue from it.
A file in the data directory records how many losses were accepted when the instance last started.
"""

from pathlib import Path

from twisted.logger import Logger

from nuntwist.config import NodeConfig
from nuntwist.storage.data_directory import DiskFiles, make_directory, replace_durably

_logger = Logger()


def _record_of(config: NodeConfig) -> Path:
    # With the name in it, the record says nothing about the directory of another replica set.
    return Path(config.dbs_dir, f"accepted-losses-of-{config.set_name}")


def record_accepted_losses(config: NodeConfig, accepted: int) -> None:
    """Record that the data is newer than a number of accepted losses, or raise OSError."""
    record = _record_of(config)
    if _recorded_number(record) != accepted:
        replace_durably(DiskFiles(config.dbs_dir), record.name, b"%d" % accepted)


def set_aside_lost_writes(config: NodeConfig, accepted: int) -> None:
    """Move the node's files into a subfolder if they are older than the latest accepted loss.

    :raise StartError: if another process uses the directory.
    :raise OSError: if a file cannot be moved.
    """
    record = _record_of(config)
    recorded = _recorded_number(record)
    if recorded is None or recorded >= accepted:
        return
    folder = record.with_name(f"before-loss-{accepted}")
    files = DiskFiles(config.dbs_dir)
    files.lock()
    try:
        make_directory(folder)
        # The record moves last, so that the next start completes an interrupted move.
        for name in sorted(files.names(), key=lambda name: name == record.name):
            files.rename(name, f"{folder.name}/{name}")
    finally:
        files.unlock()
    _logger.warn(
        "a loss was accepted, so the earlier data was moved to {folder}", folder=str(folder)
    )


def _recorded_number(record: Path) -> int | None:
    try:
        return int(record.read_bytes())
    except OSError, ValueError:
        return None
