"""The status message that the nodes of a replica set on a shared log send each other."""

import math

from nuntwist.cluster.peers.frames import PeerMessage
from nuntwist.cluster.peers.table import Peers
from nuntwist.core.commit.journal import Journal


class PeerStatus(PeerMessage, tag="Standing"):  # The tag names the message on the wire.
    """The status of a node. It is sent to all peers when it changes, and once per election timeout.

    :ivar epoch_number: the epoch in which the sender is primary; 0 if it is not the primary.
    :ivar index: the sender's commit index.
    :ivar may_lead: whether the sender is able to become primary now.
    :ivar is_reader: whether the sender is configured never to become primary.
    :ivar resigned: the last epoch in which the sender resigned as primary. Other nodes then take
        over without waiting for a timeout.
    :ivar rule_settings: the settings in access rules that the sender supports, among
        :data:`nuntwist.model.access.rule_compatibility.NEW_SETTINGS`.
    :ivar in_sync_set: the id of the sender's replica set if the sender is its primary or is in sync
        with that primary; otherwise 0.
    :ivar is_engine_slow: whether the sender's calls to the engine have been slow lately.
    """

    index: int
    may_lead: bool
    is_reader: bool
    resigned: int
    plugins: tuple[str, ...]
    rule_settings: tuple[str, ...] = ()
    in_sync_set: int = 0
    is_engine_slow: bool = False


class PeerStatuses(dict[int, PeerStatus]):
    """The latest status of each connected peer, by node id.

    :ivar own: the status that this node sent last.
    :ivar lags: for each peer, how far its commit index was below this node's when its status
        arrived.
    """

    def __init__(self, peers: Peers, journal: Journal) -> None:
        super().__init__()
        self._peers = peers
        self._journal = journal
        self.own = PeerStatus(
            epoch_number=0,
            index=0,
            may_lead=False,
            is_reader=peers.options.is_reader,
            resigned=0,
            plugins=peers.options.plugins,
            rule_settings=peers.options.rule_settings,
        )
        self.lags: dict[int, int] = {}
        self._sent_at = -math.inf

    @property
    def has_successor(self) -> bool:
        """Whether a connected peer is able to become primary."""
        return any(status.may_lead for status in self.values())

    @property
    def of_primary(self) -> PeerStatus | None:
        """The status of the primary; None if no other node is known to be primary."""
        return self.get(self._peers.primary or 0)

    def record(self, node: int, status: PeerStatus) -> None:
        """Store a status that a peer has sent."""
        self[node] = status
        self._peers.set_rule_settings(node, status.rule_settings)
        self.lags[node] = max(0, self._journal.committed - status.index)

    def forget(self, node: int) -> PeerStatus | None:
        """Remove and return the status of a peer that has disconnected."""
        self.lags.pop(node, None)
        return self.pop(node, None)

    def send(
        self,
        epoch: int,
        may_lead: bool,
        resigned: int,
        set_id: int,
        is_engine_slow: bool,
        force: bool,
    ) -> None:
        """Send this node's status to all peers if it has changed or an election timeout has passed.

        :param force: whether to send it in any case.
        """
        own = self.own
        peers = self._peers
        now = self._peers.clock.seconds()
        has_changed = (epoch, may_lead, resigned) != (own.epoch_number, own.may_lead, own.resigned)
        if force or has_changed or now >= self._sent_at + peers.options.timing.election_timeout:
            index = self._journal.committed
            self.own = PeerStatus(
                epoch_number=epoch,
                index=index,
                may_lead=may_lead,
                is_reader=own.is_reader,
                resigned=resigned,
                plugins=own.plugins,
                rule_settings=own.rule_settings,
                in_sync_set=set_id if peers.is_in_sync else 0,
                is_engine_slow=is_engine_slow,
            )
            self._sent_at = now
            peers.send_to_all(self.own)
