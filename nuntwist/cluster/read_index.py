"""Linearizable reads: a node asks the primary for the log index that a read must wait for.

A linearizable read reflects every write that was acknowledged before the read began. The primary
replies with its last log index, but only after it has confirmed that it was still the
primary when the request arrived (ReadIndex; Ongaro, 2014, section 6.4).

A secondary asks its primary (``ReadIndexRequest``), waits until it has applied that index, and
reads its own state. On a node with worker processes, a new session also requests a log index, so
that it reads the writes made through the other processes. That request skips the confirmation,
which costs an append if NATS or PostgreSQL stores the log.
"""

from collections.abc import Callable
from itertools import count
from typing import Final

from twisted.internet.defer import Deferred, fail

from nuntwist.cluster.peers.frames import PeerMessage
from nuntwist.cluster.peers.table import Peers
from nuntwist.errors import NO_PRIMARY, CommandError, Error, ErrorKind
from nuntwist.interfaces import IOplog

TOO_MANY: Final = Error(ErrorKind.RATE_LIMITED, b"too many linearizable reads wait")
MAX_WAITING: Final = 10_000
"""The maximum number of pending requests on one node."""


class ReadIndexRequest(PeerMessage):
    """Asks the primary for the log index that a linearizable read must wait for.

    :ivar question: the id of the request, which the reply repeats.
    """

    question: int
    is_confirmed: bool = True


class ReadIndexReply(PeerMessage):
    """The primary's response to a ``ReadIndexRequest``.

    :ivar index: the log index that the read must wait for; 0 if the sender is no longer primary.
    """

    question: int
    index: int


class ReadIndex:
    """Sends this node's requests for a read index, and responds to such requests on the primary.

    :param confirm: returns a Deferred that fires when this node has confirmed that it is still the
        primary, and fails otherwise.
    :param answered: returns a Deferred that fires with the highest log index of a write that this
        primary may have acknowledged to a client.
    """

    def __init__(
        self,
        peers: Peers,
        oplog: IOplog,
        confirm: Callable[[], Deferred[None]],
        answered: Callable[[], Deferred[int]],
    ) -> None:
        self._answered_index = answered
        self._peers = peers
        self._oplog = oplog
        self._confirm_primary = confirm
        self._numbers = count(1)
        self._asked: dict[int, Deferred[int]] = {}
        peers.register(self._confirm, ReadIndexRequest)
        peers.register(self._confirmed, ReadIndexReply)

    def read_index(self, is_confirmed: bool = True) -> Deferred[int]:
        """Ask for the log index that a read must wait for.

        :return: fires with the log index; fails with CommandError if there is no primary, or the
            connection to it is lost. It can be cancelled.
        """
        peers = self._peers
        if len(self._asked) >= MAX_WAITING:
            return fail(CommandError(TOO_MANY))
        question = next(self._numbers)

        def forget(_: object) -> None:
            self._asked.pop(question, None)

        done: Deferred[int] = Deferred(forget)
        self._asked[question] = done
        primary = peers.primary
        if peers.has_won_election:
            self._ask(lambda index: self._on_response(question, index), is_confirmed)
        elif primary is not None and primary in peers.connections:
            peers.send(primary, ReadIndexRequest(peers.epoch_number, question, is_confirmed))
        else:
            self._on_response(question, None)
        return done

    def fail_all(self) -> None:
        """Fail all waiting requests, because the primary has changed or is disconnected."""
        for number in tuple(self._asked):
            self._on_response(number, None)

    # -- as the primary ----------------------------------------------------------------------

    def _confirm(self, sender: int, message: ReadIndexRequest) -> None:
        number = message.epoch_number

        def respond(index: int | None) -> None:
            self._peers.send(sender, ReadIndexReply(number, message.question, index or 0))

        if number == self._peers.epoch_number:
            self._ask(respond, message.is_confirmed)
        else:
            respond(None)

    def _ask(self, respond: Callable[[int | None], None], is_confirmed: bool) -> None:
        last = self._oplog.last.index
        if is_confirmed:
            self._confirm_primary().addCallbacks(lambda _: respond(last), lambda _: respond(None))
        elif self._peers.has_won_election:
            self._answered_index().addCallback(respond)
        else:
            respond(None)

    # -- as the node that reads --------------------------------------------------------------

    def _confirmed(self, sender: int, message: ReadIndexReply) -> None:
        self._on_response(message.question, message.index or None)

    def _on_response(self, question: int, index: int | None) -> None:
        if (done := self._asked.pop(question, None)) is None:
            return
        if index is not None:
            done.callback(index)
        else:
            done.errback(CommandError(NO_PRIMARY))
