"""Helpers that read the members of a replica set in memory."""

from tests.support.memory_sets.memory_set import MemorySet


def members_of(nodes: MemorySet, me: int) -> list[int]:
    return sorted(nodes.members[me].peers.members)
