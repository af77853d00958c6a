"""Opens file-based logs for tests of truncation and durability."""

from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.defer import Deferred, execute

from nuntwist.storage.oplog.log import FileOplog
from tests.support.memory_nodes.simulated_files import SimulatedFiles

LIMIT = 3_000
ENDS = pytest.mark.parametrize("power_lost", [False, True], ids=["killed", "power lost"])


def opened(files: SimulatedFiles, in_thread: Callable[..., Deferred[Any]] = execute) -> FileOplog:
    log = FileOplog(files, 1, in_thread, LIMIT)
    log.open()
    return log
