"""A stand-in for ``DatabaseService``, on which a test calls the phases of one part."""

from contextlib import ExitStack
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

from nuntwist.config import NodeConfig
from nuntwist.server.service_parts import NodeSetup
from nuntwist.storage.data_directory import DiskFiles
from nuntwist.testing import MemoryNode


def fake_service(directory: Path, **settings: Any) -> Any:
    """Return a service with a node in memory, whose child services start when they are added."""
    memory = MemoryNode()
    config = NodeConfig(dbs_dir=str(directory), **settings)
    return Mock(
        config=config,
        setup=NodeSetup(config),
        node=memory.node,
        clock=memory.clock,
        files=DiskFiles(str(directory)),
        closing=ExitStack(),
        replicas=Mock(flush=AsyncMock()),
        add_child=lambda child: child.startService(),
    )
