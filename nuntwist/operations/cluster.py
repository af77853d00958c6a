"""The commands that NunDB's nodes send each other, for an admin who sends them by hand.

None sets a role or bypasses the log: a command that would make a node primary starts an election,
and one that carries a write is run as that write.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from nuntwist.addresses import parse_peer
from nuntwist.database.catalogue import Catalogue
from nuntwist.dialects.classic.parser import shorten
from nuntwist.dialects.classic.replies import OK, Reply
from nuntwist.engine.dispatch import Dispatcher, Outcome
from nuntwist.engine.replica_set import ReplicaSet
from nuntwist.errors import CommandError
from nuntwist.operations.common import named
from nuntwist.operations.databases import Databases
from nuntwist.operations.writes import Writing
from nuntwist.sessions.session import Session


@dataclass(eq=False)
class Cluster:
    """The commands that nodes of NunDB send each other.

    :param replica_set: gives the set of this node.
    """

    replica_set: Callable[[], ReplicaSet]
    dispatcher: Dispatcher
    catalogue: Catalogue
    writing: Writing
    databases: Databases

    def accept(self, client: Session, *arguments: object) -> Reply:
        """Accept a message that changes nothing here."""
        return OK

    ack = replicate_since = replicate_join = replicate_leave = accept

    def set_primary(self, client: Session, *arguments: object) -> Reply:
        """Hold an election; a node alone begins a new epoch."""
        self.replica_set().force_election()
        return OK

    def set_secoundary(self, client: Session, *arguments: object) -> Outcome:
        """Hand over to another member, if there is one."""
        return self.replica_set().step_down().addCallback(lambda _: OK)

    def full_sync(self, client: Session) -> Reply:
        """Start a full sync from the primary."""
        self.replica_set().full_sync()
        return OK

    def join(self, client: Session, text: bytes) -> Outcome:
        """Add a node to the set; it becomes a member when it has all operations."""
        address = _address(text)
        return self.replica_set().join(address).addCallback(lambda _: OK)

    def leave(self, client: Session, text: bytes) -> Outcome:
        """Remove a member from the set; answered when the change is committed."""
        address = _address(text)
        left = self.replica_set().leave(address)
        return left.addCallback(lambda _: OK)

    def election(self, client: Session, what: bytes, _: bytes) -> Reply:
        """Take part in an election."""
        if what not in (b"candidate", b"alive", b"win"):
            raise CommandError(b"unknown election command: " + shorten(what))
        if what == b"win":
            self.replica_set().force_election()
        return OK

    def rp(self, client: Session, _: bytes, text: bytes) -> Outcome:
        """Run the command of another node; it cannot carry another ``rp``."""
        if text.lstrip(b" ").partition(b" ")[0] == b"rp":
            raise CommandError(b"rp cannot carry rp")
        return self.dispatcher.carried(client, text)

    def replicate(
        self, client: Session, name: bytes, key: bytes, version: int, value: bytes
    ) -> Outcome:
        """Write a key of any database."""
        return self.writing.write_key(client, named(self.catalogue, name), key, value, version)

    def replicate_remove(self, client: Session, name: bytes, key: bytes) -> Outcome:
        """Remove a key of any database."""
        return self.writing.remove_key(client, named(self.catalogue, name), key)

    def replicate_increment(self, client: Session, name: bytes, key: bytes, amount: int) -> Outcome:
        """Add to a key of any database."""
        return self.writing.increment_key(client, named(self.catalogue, name), key, amount)

    def replicate_snapshot(self, client: Session, names: bytes, reclaim: bytes) -> Outcome:
        """Write snapshots of databases."""
        if reclaim not in (b"true", b"false"):
            raise CommandError(b"replicate-snapshot takes true or false: " + shorten(reclaim))
        return self.databases.snapshot_named(names, reclaim == b"true")


def _address(text: bytes) -> str:
    try:
        return parse_peer(text.decode())
    except ValueError as error:
        raise CommandError(b"invalid address: " + str(error).encode()) from None
