"""What the application layer adds to the database."""

from nuntwist.core.pipeline.registry import APPLICATION_OPERATIONS
from nuntwist.testing import MemoryNode


def test_the_database_knows_exactly_which_operations_it_lacks() -> None:
    operations = MemoryNode().node.core.registry.operations
    added = {
        name
        for name, operation in operations.items()
        if operation.run.__module__.startswith("nuntwist.app.")
    }
    assert added == set(APPLICATION_OPERATIONS)
