"""An in-memory primary with ephemeral keys that are owned by client sessions on another node."""

from nuntwist.base.log_entry import SET
from nuntwist.model.database import LIFETIME_PREFIX
from nuntwist.model.lifetimes import StoredLifetime
from nuntwist.testing import HeapClock, MemoryNode

OTHER_NODE = b"other:3014"


class RemoteOwners:
    """A primary whose database ``d`` has the ephemeral keys ``online/N``. Each key is owned by a
    different session on another node.

    :param count: the number of keys.
    :ivar reachable: the addresses of the connected nodes. None simulates a secondary.
    """

    def __init__(self, count: int, clock: HeapClock | None = None) -> None:
        self.node = MemoryNode(clock=clock)
        self.node.admin("create-db d t")
        self.database = self.node.core.catalogue.by_name[b"d"]
        self.reachable: set[bytes] | None = {OTHER_NODE}
        self.node.core.presence._reachable = lambda: self.reachable
        for number in range(count):
            self.write(number)
            if number % 1_000 == 0:
                self.node.settle()
        self.node.settle()

    def write(self, number: int, address: bytes = OTHER_NODE) -> None:
        """Write the ephemeral key ``online/NUMBER``, owned by a session on the node at
        ``address``."""
        key = b"online/%d" % number
        lifetime = StoredLifetime(version=1, expires=0, owner=b"%032x@%b" % (number, address))
        change = self.node.core.state.change
        change(self.database, SET, key, b"1", version=1)
        change(self.database, SET, LIFETIME_PREFIX + key, lifetime.encode())

    def run(self, seconds: int) -> None:
        """Advance the clock, one second at a time."""
        for _ in range(seconds):
            self.node.clock.advance(1)
