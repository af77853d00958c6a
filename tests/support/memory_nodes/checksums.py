"""Compares the states of nodes."""

from __future__ import annotations

from nuntwist.database.catalogue import Catalogue
from nuntwist.database.view import checksum_steps


def checksum(catalogue: Catalogue, index: int) -> int:
    """The checksum of a state, computed at once."""
    *_, total = checksum_steps(catalogue, index)
    return total
