"""How a reader finds its primary."""

from typing import Any, Final

from twisted.internet.defer import Deferred, fail
from zope.interface import implementer

from nuntwist.cluster.bully.election.voter import Voter
from nuntwist.errors import NO_PRIMARY, CommandError
from nuntwist.interfaces import IElection, IElectionEvents, IElectionKind


@implementer(IElection, IElectionEvents)
class Observer:
    """Finds the primary for a reader.

    Among the connected nodes that announce themselves as primary in their ``Hello`` message, it
    follows the one with the highest epoch. It never returns to an earlier epoch, because a deposed
    primary may lack committed entries.
    """

    eligible = False

    def __init__(self, voter: Voter) -> None:
        self._voter = voter
        self._is_started = False
        self.number = 0
        self.primary: int | None = None

    def start(self) -> None:
        """Begin to look for the primary."""
        self._is_started = True
        self.update()

    def stop(self) -> None:
        """Stop looking for the primary."""
        self._is_started = False

    def update(self) -> None:
        """Choose the primary again, because a ``Hello`` or a connection may have changed."""
        peers = self._voter.peers
        # Ignore the epoch of the local log if that log still belongs to another replica set.
        minimum = max(self.number, self._voter.last.epoch.number if peers.is_logged else 0)
        serving = [
            (hello.epoch_number, node)
            for node in peers.connected
            if (hello := peers.hellos[node]).serves and hello.epoch_number >= minimum
        ]
        found = max(serving) if serving else (self.number, None)
        if self._is_started and found != (self.number, self.primary):
            self.number, self.primary = found
            name = "no primary" if self.primary is None else peers.names(self.primary)
            self._voter.record(f"this reader follows {name}; epoch {self.number}")
            self._voter.updated()

    def log_received(self, node: int, number: int) -> None:
        """Do nothing: a reader has no election timer to reset. If the primary falls silent, the
        connection's own timeout closes it."""

    def log_acknowledged(self, node: int, number: int, sent: float) -> None:
        """Do nothing, because a reader sends its log to no node."""

    def step_down(self, successor: int = 0) -> None:
        """Do nothing, because a reader is never primary."""

    def confirm(self) -> Deferred[None]:
        """Fail, because a reader is never primary."""
        return fail(CommandError(NO_PRIMARY))


@implementer(IElectionKind)
class _ReaderKind:
    name = "reader"

    def make(self, voter: Any) -> IElection:
        election: IElection = Observer(voter)
        return election


READER: Final[IElectionKind] = _ReaderKind()
"""The kind of election that a reader uses instead of the configured one. It only observes which
node is primary."""
