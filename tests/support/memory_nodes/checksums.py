"""Compares the states of nodes."""

from nuntwist.model.catalogue import Catalogue
from nuntwist.model.view import checksum_steps


def checksum(catalogue: Catalogue, index: int) -> int:
    """The checksum of a state, computed at once."""
    *_, total = checksum_steps(catalogue, index)
    return total
