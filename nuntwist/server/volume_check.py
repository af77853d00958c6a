"""Refuses to start a node in a container if its only data would be lost with that container."""

import os
from dataclasses import dataclass
from typing import override

from nuntwist.server.service_parts import NodeSetup, ServicePart
from nuntwist.storage.volumes import require_volume


@dataclass
class VolumeCheck(ServicePart):
    """Requires a volume, unless an engine, other members or remote snapshots keep the data.

    :param _accounts_directory: where the node's own accounts server stores its data; empty for
        none. Snapshots contain no accounts.
    """

    _accounts_directory: str = ""

    @override
    def prepare(self, setup: NodeSetup) -> None:
        config = setup.resolved_config
        has_remote_snapshots = config.write_strategy != "disk"
        has_other_members = bool({*config.replicate_addresses} - {config.node_address})
        if not (config.oplog_url or has_other_members or has_remote_snapshots):
            require_volume(config.dbs_dir, "all data", os.environ)
        if self._accounts_directory:
            require_volume(self._accounts_directory, "the accounts", os.environ)
