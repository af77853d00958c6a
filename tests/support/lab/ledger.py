"""Compares the writes of the lab's pages with what an instance has stored.

Each write increments a key of its own. So a lost write leaves no key, and a doubled one leaves 2.
"""

from collections.abc import Iterable, Mapping


def check_ledger(acknowledged: Iterable[str], stored: Mapping[str, int]) -> None:
    """Assert that every acknowledged key is stored, and that no key was incremented twice."""
    lost = [key for key in acknowledged if key not in stored]
    doubled = [key for key, count in stored.items() if count != 1]
    assert not lost, f"acknowledged writes were lost: {lost}"
    assert not doubled, f"writes were doubled: {doubled}"
