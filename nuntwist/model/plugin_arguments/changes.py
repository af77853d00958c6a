"""The argument of ``IChangeListener.changed``."""

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Changes:
    """The changes to a listener's keys since its previous call.

    A key that has changed several times appears once. A transaction is never split.

    :ivar values: the current value of each key that was set.
    :ivar removed: the keys that were removed, or have expired.
    :ivar position: an opaque resume token. A listener that restarts from it receives only later
        changes.
    :ivar reset: whether ``values`` has all matching keys, and replaces the listener's earlier
        state.
    """

    values: dict[str, Any]
    removed: list[str]
    position: str
    reset: bool
