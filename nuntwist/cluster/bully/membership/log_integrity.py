"""Whether the log of a node has all entries that the node acknowledged. If that is not known, the
member is *incomplete*.

An incomplete member does not count: its vote counts only if all members vote, and its
acknowledgements do not move the commit index (:mod:`nuntwist.cluster.bully.replication.primary`)::

              the machine lost power, the log is shorter than it was,
              or the data directory was copied
    complete ───────────────────────────────────────────────────────────────────────▶ incomplete
      ▲                                                                                  │
      └── the primary says that it has all entries again, and they are on disk; ─────────┘
          or all members elect it, so no other node has more

The flag is part of the hard state (:mod:`nuntwist.cluster.hard_state`). So is the last log index
that was on disk, which is written with each epoch, after a truncation, and at a clean shutdown. At
a start, a log that ends before that index has lost entries.
"""

from collections.abc import Callable

from twisted.logger import Logger

from nuntwist.base.log_entry import Position
from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.cluster.replica import Replica


class LogIntegrity:
    """Tracks whether the log of this node still has every entry that the node has acknowledged.

    :param identity: holds the hard state (what the node stores in ``node.json``), which includes
        the flag ``incomplete``.
    :param save: changes fields of the hard state. If they cannot be written, the node leaves its
        replica set.
    """

    _logger = Logger()

    def __init__(self, identity: NodeIdentity, replica: Replica, save: Callable[..., None]) -> None:
        self._identity = identity
        self._replica = replica
        self._save = save

    def check_log(self) -> None:
        """At startup, mark the log as incomplete if it ends before the log index that the hard
        state records as being on disk.

        :raise OSError: if the hard state cannot be written.
        """
        hard_state = self._identity.hard_state
        last = self._replica.last.index
        if self._identity.copied and hard_state.formed:
            self._logger.warn(
                "the data directory of this node was copied or restored since it ran last. The node"
                " does not vote or count for a majority until its primary has sent it all entries"
            )
        lost = self._replica.members is None or last < hard_state.reached
        if hard_state.formed and lost and not hard_state.incomplete:
            self._logger.error(
                "the log of this node ends at {last}, but as a member of the replica set"
                " {set_id:016x} it had all entries up to {reached}. The node does not vote or count"
                " for a majority until its primary has sent it these entries again",
                last=last,
                set_id=hard_state.formed,
                reached=hard_state.reached,
            )
            self._identity.save(incomplete=True, reached=last)

    def mark_truncated(self) -> None:
        """Lower the stored last log index after a deliberate truncation, so that the next start
        does not mistake the removed entries for lost ones."""
        if self._replica.last.index < self._identity.hard_state.reached:
            self._save(reached=self._replica.durable)

    def shortened(self, position: Position) -> None:
        """Mark the log as incomplete if it ends before ``position``. Another node has reported that
        this node once acknowledged the log up to there, so entries have been lost."""
        last = self._replica.last
        if last >= position or self._identity.hard_state.incomplete:
            return
        self._logger.error(
            "the log of this node ends at {last}, but the node had acknowledged all entries up to"
            " {had}: its data directory was probably restored from an old backup. The node does not"
            " vote or count for a majority until its primary has sent it these entries again",
            last=last.index,
            had=position.index,
        )
        self._save(incomplete=True)

    def recovered(self) -> None:
        """Mark the log as complete, because the primary has sent all missing entries."""
        self._save(incomplete=False)
