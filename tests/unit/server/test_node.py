"""How the parts of a node are connected."""

from nuntwist.app.uploads.unfinished import UnfinishedUploads
from nuntwist.features.files.sweep import Sweeper
from nuntwist.model.database import LIFETIME_PREFIX
from nuntwist.model.file_records import FILE_PREFIX
from nuntwist.testing import MemoryNode


def test_only_lifetimes_and_files_have_several_listeners_and_expiry_is_called_first() -> None:
    """Anyone who adds another listener for the same keys must decide the order of the calls."""
    node = MemoryNode().node
    listeners = node.core.state.entry_listeners.of_keys
    shared: dict[bytes, list[object]] = {}
    for key, _ in listeners:
        parts = [
            getattr(call, "__self__", call) for prefix, call in listeners if key.startswith(prefix)
        ]
        if len(parts) > 1:
            shared[key] = parts
    assert list(map(type, shared.pop(FILE_PREFIX))) == [Sweeper, UnfinishedUploads]
    assert shared == {LIFETIME_PREFIX: [node.core.expiry, node.core.presence, node.core.presence]}
