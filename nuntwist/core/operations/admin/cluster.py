"""The operations that change a replica set, including NunDB's node-to-node commands.

None of them sets a role or bypasses the log: a command that would make a node primary starts an
election instead, and a command that carries a write is run as an ordinary write.
"""

from collections.abc import Callable
from dataclasses import dataclass

from twisted.internet.defer import Deferred

from nuntwist.base.addresses import parse_peer
from nuntwist.core.commit.replica_set import ReplicaSet
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.sessions.session import Session
from nuntwist.errors import CommandError, shorten


@dataclass(eq=False)
class Cluster:
    """The operations on the replica set of a node.

    :param replica_set: returns the replica set of this node.
    :param declare: settles a copied data directory; the argument says whether it is a copy.
    """

    replica_set: Callable[[], ReplicaSet]
    declare: Callable[[bool], None]

    @operation(Needs.ADMIN, reads=False)
    def ignore(self, session: Session, *arguments: object) -> None:
        """Accept and ignore a NunDB node-to-node command that has no meaning in nuntwist."""

    @operation(Needs.ADMIN, waits=True, reads=False)
    def set_primary(self, session: Session, *arguments: object) -> None:
        """Handle NunDB's ``set-primary`` by forcing an election. A standalone node only begins a
        new epoch."""
        self.replica_set().force_election()

    @operation(Needs.ADMIN, waits=True, reads=False)
    def set_secoundary(self, session: Session, *arguments: object) -> Deferred[None]:
        """Make the primary step down in favour of another member, if there is one. The command's
        name is misspelled in NunDB, and is kept for compatibility."""
        return self.replica_set().step_down()

    @operation(Needs.ADMIN, waits=True, reads=False)
    def full_sync(self, session: Session) -> None:
        """Make this node replace its data with a full copy from the primary."""
        self.replica_set().full_sync()

    @operation(Needs.ADMIN, waits=True, reads=False)
    def declare_directory(self, session: Session, what: bytes) -> None:
        """Settle whether the copied data directory of this node was ``moved`` or is a ``copy``."""
        if what not in (b"moved", b"copy"):
            raise CommandError(b"declare-directory takes moved or copy: " + shorten(what))
        self.declare(what == b"copy")

    @operation(Needs.ADMIN, waits=True, reads=False)
    def join(self, session: Session, text: bytes) -> Deferred[None]:
        """Add a node to the replica set; it becomes a member once it has caught up with the log."""
        return self.replica_set().join(_address(text))

    @operation(Needs.ADMIN, waits=True, reads=False)
    def leave(self, session: Session, text: bytes) -> Deferred[None]:
        """Remove a member from the replica set, and respond when the change is committed."""
        return self.replica_set().leave(_address(text))

    @operation(Needs.ADMIN, waits=True, reads=False)
    def election(self, session: Session, what: bytes, _: bytes) -> None:
        """Accept NunDB's ``election`` command: ``win`` forces an election, the rest is ignored."""
        if what not in (b"candidate", b"alive", b"win"):
            raise CommandError(b"unknown election command: " + shorten(what))
        if what == b"win":
            self.replica_set().force_election()


def _address(text: bytes) -> str:
    try:
        return parse_peer(text.decode())
    except ValueError as error:
        raise CommandError(b"invalid address: " + str(error).encode()) from None
