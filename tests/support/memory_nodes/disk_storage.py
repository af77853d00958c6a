"""Helpers that open the disk storage on files in memory and inspect it."""

from twisted.internet.defer import maybeDeferred

from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.storage.snapshots.stores.manifest import manifest_name
from nuntwist.testing.conformance.storage import (
    done,
)
from tests.support.memory_nodes.simulated_files import SimulatedFiles

MANIFEST = manifest_name(7)


def opened(files: SimulatedFiles) -> DiskStorage:
    """Open a ``DiskStorage`` on the files and call its ``tidy``, as a node does at startup."""
    storage = DiskStorage(files, maybeDeferred)
    storage.open()
    done(storage.tidy())
    return storage


def partitions(files: SimulatedFiles) -> list[str]:
    """Return the names of all partition files, which hold the keys of snapshots."""
    return [name for name in files.names() if name.endswith(".part")]


def held(files: SimulatedFiles) -> dict[str, bytes]:
    return {name: bytes(content) for name, content in files.contents.items()}
