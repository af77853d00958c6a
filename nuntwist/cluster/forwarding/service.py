"""Forwarding on one node: it sends requests as a secondary, and runs them as the primary.

Each message carries the *number* of the epoch that the primary serves, and messages of other epochs
are ignored: a secondary sends its open requests again to each new primary. It does so when the
first records of that primary have come. Then the log here is a prefix of the primary's, so an index
means the same on both. A node that becomes primary runs its own open requests in the same way.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from nuntwist.cluster.forwarding.executor import Executor
from nuntwist.cluster.forwarding.forwarder import Forwarder
from nuntwist.cluster.forwarding.requests import ClientIdentity, Forward, Outcome, RequestCipher
from nuntwist.database.catalogue import Catalogue
from nuntwist.engine.pipeline import Pipeline
from nuntwist.language.replies import Reply

if TYPE_CHECKING:
    from nuntwist.cluster.member import Member

NO_PART: Final = b"this node takes no part in its replica set: its log says why"


class ForwardingService:
    """Forwarding on one node.

    :param member: its handlers are set.
    :param pipeline: its forwarder is set.
    :param key: made from the secret of the set.
    """

    def __init__(
        self, member: Member, pipeline: Pipeline, catalogue: Catalogue, key: bytes
    ) -> None:
        self._cipher = RequestCipher(key)
        self._member = member
        self._executor = Executor(pipeline, catalogue)
        clock, wait = member.clock, member.timing.round
        self.forwarder = Forwarder(pipeline, clock.callLater, clock.seconds, wait, self._obstacle)
        self._primary: int | None = None
        member.handlers[Forward] = self._run
        member.handlers[Outcome] = self._answered

    def turned(self, primary: int | None) -> None:
        """The primary has changed; None if there is none, or this node is not in sync with it."""
        member = self._member
        self._executor.stop()
        self._primary = primary
        if primary is None:
            self.forwarder.lost()
            return
        number = member.election.number

        def send(
            session: int, request: int, lowest: int, items: tuple[tuple[ClientIdentity, bytes], ...]
        ) -> None:
            message = Forward(number, session, request, lowest, items)
            self._send(primary, self._cipher.encrypt(message))

        self.forwarder.found(member.address_of(primary) or member.terms.address, send)

    def _obstacle(self) -> bytes | None:
        """Why this node forwards nothing, although there may be a primary."""
        member = self._member
        if member.failed is not None:
            return NO_PART
        if member.election.primary is not None and member.trouble is not None:
            return b"storage unavailable: " + member.trouble.encode()
        return None

    def _send(self, node: int, message: Forward | Outcome) -> None:
        member = self._member
        if node == member.me:
            # In a later turn, not within what this node does now.
            handle: Any = member.handlers[type(message)]
            member.clock.callLater(0.0, handle, node, message)
        else:
            member.send(node, message)

    def stop(self) -> None:
        """The node stops: answer open commands with what is known of them."""
        self._executor.stop()
        self.forwarder.stop()

    def _run(self, sender: int, message: Forward) -> None:
        member = self._member
        number = message.number
        if self._primary != member.me or number != member.election.number:
            return

        def answer(session: int, index: int, replies: tuple[Reply, ...]) -> None:
            self._send(sender, Outcome(number, session, message.request, index, replies))

        request = self._cipher.decrypt(message)
        if request is None:
            # It is sent again over the next connection.
            member.links[sender].close()
        else:
            self._executor.run(member.address_of(sender) or f"{sender:016x}", request, answer)

    def _answered(self, sender: int, message: Outcome) -> None:
        if sender == self._primary and message.number == self._member.election.number:
            self.forwarder.outcome(message)
