"""The classes that a plugin uses. :mod:`nuntwist.interfaces` has the interfaces that it implements.

This module only gathers them, so that plugins do not depend on where they are defined.
docs/reference/plugins.md has examples.

- Commands, validators and listeners: ``Command``, ``CommandContext``, ``ProposedWrite``,
  ``Changes``, ``LocalDatabase``, ``Principal`` and ``Refused``.
- Snapshot storages: ``StorageSetup``, ``LogEntry``, and the built-in ``DiskStorage`` with its
  ``DiskFiles``.
- Operation logs: ``OplogSetup``, the built-in ``FileOplog``, and its formats: ``encode_record``,
  ``decode_records`` and ``SEGMENT_HEAD``.
- Elections: ``Epoch``, ``Position``, and the built-in ``BullyElection``. ``Voter`` is the class
  that provides ``IVoter``.
"""

from nuntwist.base.log_entry import Epoch, LogEntry, Position
from nuntwist.cluster.bully.election.kinds import BullyElection
from nuntwist.cluster.bully.election.voter import Voter
from nuntwist.core.operations.refused import Refused
from nuntwist.features.plugins.commands import Command
from nuntwist.features.plugins.context.context import Context
from nuntwist.interfaces import OplogSetup
from nuntwist.model.access.policy import Principal
from nuntwist.model.plugin_arguments.changes import Changes
from nuntwist.model.plugin_arguments.local_database import LocalDatabase
from nuntwist.model.plugin_arguments.proposed_write import ProposedWrite
from nuntwist.model.plugin_arguments.storage_setup import StorageSetup
from nuntwist.storage.data_directory import DiskFiles
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.oplog.record import encode as encode_record
from nuntwist.storage.oplog.record import split as decode_records
from nuntwist.storage.oplog.segment import SEGMENT_HEAD
from nuntwist.storage.snapshots.stores.disk import DiskStorage

CommandContext = Context
"""Another name for :class:`nuntwist.app.Context`, which commands and transactions share."""

__all__ = [
    "SEGMENT_HEAD",
    "BullyElection",
    "Changes",
    "Command",
    "CommandContext",
    "DiskFiles",
    "DiskStorage",
    "Epoch",
    "FileOplog",
    "LocalDatabase",
    "LogEntry",
    "OplogSetup",
    "Position",
    "Principal",
    "ProposedWrite",
    "Refused",
    "StorageSetup",
    "Voter",
    "decode_records",
    "encode_record",
]
