"""Counts the votes of an election, compares the voters' logs, and computes the primary's lease."""

from collections.abc import Collection, Iterable, Set
from typing import Final

from nuntwist.base.log_entry import Position

_NEVER: Final = float("-inf")


def is_quorum(supporters: Set[int], members: Set[int], incomplete: Set[int]) -> bool:
    """Whether a candidate has enough votes to win.

    :param supporters: the ids of the members that vote for the candidate.
    :param members: the ids of all members.
    :param incomplete: the members that may have lost acknowledged log entries. Their votes count
        only if all members vote for the candidate, because then no member has a longer log.
    """
    is_unanimous = bool(members) and supporters >= members
    return is_unanimous or len(supporters - incomplete) > len(members) // 2


class Tally:
    """The votes of one pre-vote or election, including the candidate's own.

    :param me: the id of the node, which votes for itself.
    :ivar agreed: the nodes that vote for the candidate.
    :ivar refused: the nodes that vote against it.
    """

    def __init__(self, me: int) -> None:
        self.agreed = {me}
        self.refused: set[int] = set()

    def is_lost(self, members: Set[int], majority: int) -> bool:
        """Whether so many members have refused that the candidate cannot reach a majority."""
        return len(members) - len(self.refused) < majority


class LogPositions:
    """The ends of the other nodes' logs, which the winner of an election collects before it serves.

    If another node has a longer log, the winner steps down in its favour, so that the extra entries
    need not be truncated. Those entries are not committed, so this is only an optimisation. The
    winner steps down only once for the same log, because that node may be unable to win.
    """

    def __init__(self) -> None:
        self._heard: dict[int, Position] = {}
        self._gave_way: dict[int, Position] = {}

    def begin(self) -> None:
        """Forget where the other nodes' logs ended, because this node has just won a new
        election."""
        self._heard = {}

    def hear(self, node: int, position: Position, mine: Position) -> bool:
        """Record where the log of another node ends.

        :param mine: where the log of the winner ends.
        :return: whether the winner should step down, because that node has a longer log.
        """
        self._heard[node] = position
        if position <= mine or self._gave_way.get(node) == position:
            return False
        self._gave_way[node] = position
        return True

    def has(self, nodes: Iterable[int]) -> bool:
        """Whether all these nodes have reported where their logs end."""
        return all(node in self._heard for node in nodes)


class Lease:
    """How long a primary may serve in one epoch.

    Each reply of a secondary carries the time at which the primary *sent* the message, by the
    primary's clock. The secondary votes for no other node for longer than the lease, counted from
    its reply, which is later. So once a majority, the primary included, has acknowledged a message,
    no other node can be elected until one lease after that message was sent.

    :param seconds: the duration of the lease.
    """

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._acknowledged: dict[int, float] = {}

    def renew(self, node: int, sent: float) -> None:
        """Record that a secondary has acknowledged a message that was sent at the time ``sent``."""
        self._acknowledged[node] = max(self._acknowledged.get(node, _NEVER), sent)

    def until(self, others: Collection[int], needed: int) -> float:
        """Return the monotonic time at which the primary's lease expires.

        :param others: the ids of all members except the primary.
        :param needed: how many of those members, together with the primary, make a majority.
        """
        if needed == 0:
            return float("inf")
        sent = sorted((self._acknowledged.get(node, _NEVER) for node in others), reverse=True)
        return sent[needed - 1] + self._seconds
