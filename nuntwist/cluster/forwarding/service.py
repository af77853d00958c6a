"""Forwarding on one node: it sends requests as a secondary, and runs them as the primary.

Each message carries the number of the primary's epoch, and messages of other epochs are ignored. A
secondary sends its pending requests again to each new primary, as soon as it has received that
primary's first log records. From then on its log is a prefix of the primary's, so a log index means
the same on both nodes. A node that becomes primary runs its own pending requests in the same
way.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from nuntwist.cluster.forwarding.executor import ForwardedCallExecutor
from nuntwist.cluster.forwarding.forwarder import Forwarder, Items
from nuntwist.cluster.forwarding.requests import Forward, Outcome, RequestCipher
from nuntwist.cluster.peers.table import PeerConnection, Peers
from nuntwist.core.pipeline.pipeline import Pipeline
from nuntwist.core.protocol.calls.results import WriteResult
from nuntwist.errors import Error, ErrorKind, storage_unavailable
from nuntwist.model.catalogue import Catalogue

WAIT_TIMEOUTS: Final = 1.0
"""How long a write waits for a primary, in election timeouts."""
NO_PART: Final = Error(
    ErrorKind.UNAVAILABLE, b"this node takes no part in its replica set: its log says why"
)


class ForwardingService:
    """Forwarding on one node.

    :param log_error: returns why the local log refuses new entries; None if it accepts them.
    """

    def __init__(
        self,
        peers: Peers,
        pipeline: Pipeline,
        catalogue: Catalogue,
        log_error: Callable[[], str | None],
    ) -> None:
        self._cipher = RequestCipher(peers.options.key)
        self._peers = peers
        self._log_error = log_error
        self._held_by: Error | None = None
        self._node_state = pipeline.node_state
        self._scheduler = pipeline.scheduler
        self._executor = ForwardedCallExecutor(
            pipeline.dispatcher,
            pipeline.idempotency,
            catalogue,
            pipeline.journal,
            pipeline.node_state,
            pipeline.scheduler,
            pipeline.limits,
        )
        clock = peers.clock
        wait = WAIT_TIMEOUTS * peers.options.timing.election_timeout
        self.forwarder = Forwarder(pipeline, clock, wait, self._why_unavailable)
        peers.register(self._received, Forward)
        peers.register(self._on_response, Outcome)

    def follow(self) -> None:
        """Redirect the forwarding after a change of the primary. The new primary may be this node,
        or there may be none."""
        primary = self._peers.in_sync_with
        self._executor.stop()
        if primary is None:
            self.forwarder.lost()
            return
        number = self._peers.epoch_number

        def send(session: int, request: int, lowest: int, items: Items, is_heavy: bool) -> None:
            message = Forward(number, session, request, lowest, items, is_heavy=is_heavy)
            self._send(primary, self._cipher.encrypt(message))

        self.forwarder.found(send)

    def hold(self, error: Error | None) -> None:
        """Suspend or resume the forwarding. It is suspended while the primary cannot commit.

        :param error: the error for writes that time out meanwhile; None resumes the forwarding.
        """
        self._held_by = error
        self.forwarder.hold(error is not None)

    def _why_unavailable(self) -> Error | None:
        """Return the error that prevents this node from forwarding even if there is a primary; None
        if there is none."""
        log_error = self._log_error()
        if self._peers.failed is not None:
            return NO_PART
        if log_error is not None:
            return storage_unavailable(log_error)
        return self._held_by

    def _send(self, node: int, message: Forward | Outcome) -> None:
        peers = self._peers
        if node == peers.me:
            # Deliver a message to this node itself in a later reactor iteration, to avoid
            # reentrancy.
            handle: Any = peers.handlers[type(message)]
            peers.clock.callLater(0.0, handle, node, message)
        else:
            peers.send(node, message)

    def _received(self, sender: int, message: Forward) -> None:
        """Queue a forwarded request in the scheduler, so that it delays neither heartbeats nor
        local clients. Each node has at most ``OPEN_REQUESTS`` in the queue."""
        connection = self._peers.connections.get(sender)
        self._scheduler.run_soon(None, partial(self._run, sender, connection, message))

    def _run(self, sender: int, connection: PeerConnection | None, message: Forward) -> None:
        peers = self._peers
        number = message.epoch_number
        # Drop a request from an earlier epoch or from a connection that has since been lost. Its
        # sender repeats it.
        is_current = connection is peers.connections.get(sender) and number == peers.epoch_number
        if not (is_current and peers.is_in_sync and self._node_state.is_primary):
            return

        def respond(
            session: int, index: int, results: tuple[WriteResult, ...], spent: tuple[int, ...]
        ) -> None:
            pause = self._account_for(sender, message.is_heavy, sum(spent) / 1e6)
            outcome = Outcome(number, session, message.request, index, results, spent, pause)
            self._send(sender, outcome)

        request = self._cipher.decrypt(message)
        if request is None:
            # The request was corrupted. Its sender repeats it after reconnecting.
            peers.connections[sender].close()
        else:
            self._executor.run(peers.address_of(sender), request, respond)

    def _account_for(self, sender: int, is_heavy: bool, seconds: float) -> int:
        """Charge the CPU time of a low-priority request to the node that sent it. Return the
        microseconds that the sender must wait before it sends the next such request.

        Low-priority (``is_heavy``) requests carry the calls of clients that have used much CPU
        time. The sender does the waiting, not the primary: while a request waited on the primary,
        the idempotency table would have to keep the responses to all later requests.
        """
        scheduler = self._scheduler
        if not is_heavy:
            scheduler.trusted_at = scheduler.seconds()
            return 0
        account = scheduler.accounts.of(self._peers.address_of(sender), None)
        scheduler.charge(account, seconds)
        return round(scheduler.pause_of(account) * 1e6)

    def _on_response(self, sender: int, message: Outcome) -> None:
        if sender == self._peers.in_sync_with and message.epoch_number == self._peers.epoch_number:
            self.forwarder.outcome(message)
