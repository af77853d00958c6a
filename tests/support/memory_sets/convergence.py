"""Checks that the nodes of an in-memory replica set have the same log and state."""

from tests.support.memory_sets.memory_set import MemorySet

SETUP = ("create-db d t", "use-db d t", "set a 1", "set b 1", "set gone 1")


def entries(nodes: MemorySet, me: int) -> dict[tuple[int, bytes], tuple[object, ...]]:
    """Return the value, version and log index of each replicated key on a node."""
    return {
        (number, op.key): (op.value, op.version, op.index)
        for number, database in nodes.nodes[me].node.core.catalogue.by_id.items()
        for shard in database.shards
        for op in shard.values()
        if op.key not in (b"$connections", b"$$token")
    }


def assert_all_alike(nodes: MemorySet) -> None:
    """Assert that every node has the same last log position and data as the primary."""
    primary = nodes.primary()
    for me in nodes.ids:
        assert nodes.nodes[me].oplog.last == nodes.nodes[primary].oplog.last
        assert entries(nodes, me) == entries(nodes, primary), me
        journal = nodes.nodes[me].node.core.pipeline.journal
        assert (journal.index, journal.visible) == (nodes.nodes[me].oplog.last.index,) * 2
        for database in nodes.nodes[me].node.core.catalogue.by_id.values():
            assert database.last_index <= journal.index
