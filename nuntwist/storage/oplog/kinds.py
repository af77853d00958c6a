"""Finds the plugin that NUN_OPLOG_STRATEGY names (:class:`nuntwist.interfaces.IOplogKind`)."""

from typing import Final

from nuntwist.interfaces import IOplog, IOplogKind, OplogSetup
from nuntwist.plugin_loading import find_plugin, starting

BUILT_IN_LOG: Final = "disk"


def make_oplog(setup: OplogSetup) -> IOplog:
    """Create the log of a plugin; it is not opened yet.

    :raise StartError: if there is no such plugin, or it fails.
    """
    name = setup.config.oplog_strategy
    asked = f"log {name!r}, which NUN_OPLOG_STRATEGY asks for"
    kind: IOplogKind = find_plugin(IOplogKind, {BUILT_IN_LOG: None}, name, asked)
    with starting(f"The log {name}"):
        return kind.make(setup)
