"""Sends a long response to the ``keys`` command in chunks, so that other sessions do not wait.

While a long response is being sent, nothing else is written to that session: other responses and
events wait in its output queue. The response begins when all earlier output has been sent, and only
then is the database read. So an event before the response is about a change that the response
includes, and an event after it is about a later change. All log entries that the response depends
on must be visible before its first byte is sent.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain
from typing import Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.protocol.classic.encoding import ClassicEncoding
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.delivery import Delivery
from nuntwist.core.sessions.session import Session
from nuntwist.errors import NO_DATABASE, UNCOMMITTED, Error
from nuntwist.model.queries.listing import Listing

SENT: Final = object()
"""A sentinel result, which means that the call's response has already been sent."""


@dataclass(eq=False)
class LongResponses:
    """Streams long responses to the ``keys`` command in chunks."""

    _scheduler: Scheduler
    _delivery: Delivery
    _journal: Journal
    _node_state: NodeState

    def write(self, session: Session, listing: Listing) -> Deferred[object]:
        """Respond to ``keys`` with a listing.

        :return: fires with ``SENT`` when all is written or the client has disconnected, or with
            the Error to send.
        """
        response: list[Error] = []
        if session.output.direct:
            self._begin(session, listing)
        done = self._scheduler.work(self._steps(session, listing, response))
        return done.addCallback(lambda _: response[0] if response else SENT)

    def _steps(
        self, session: Session, listing: Listing, response: list[Error]
    ) -> Iterator[Deferred[None] | None]:
        journal = self._journal
        if not session.output.streaming:
            while not session.status.closed and session.output.is_delayed:
                needed = max((batch.index for batch in session.output.held_batches()), default=0)
                if needed <= journal.visible:
                    yield self._delivery.drained(session)
                elif self._node_state.commits_stalled:
                    response.append(UNCOMMITTED)
                    return
                else:
                    # Ignore a failure of this wait. It means that a full sync has discarded the
                    # session's earlier output, so nothing precedes the listing any more.
                    yield journal.when_visible_or_stalled(needed).addErrback(lambda _: None)
            if session.status.closed:
                return
            # A full sync may have replaced the database's contents meanwhile, so its sorted index
            # of keys may have to be built again.
            yield from listing.database.key_index.build()
            if session.identity.database is not listing.database:
                response.append(NO_DATABASE)
                return
            self._begin(session, listing)
        try:
            lost: list[Failure] = []
            yield journal.when_visible_or_stalled(listing.index).addErrback(lost.append)
            if lost or listing.index > journal.visible:
                response.append(UNCOMMITTED)
            else:
                yield from self._write(session, listing)
        finally:
            listing.close()
            session.output.set_streaming(False)
            self._delivery.send_ready(session)

    def _write(self, session: Session, listing: Listing) -> Iterator[Deferred[None] | None]:
        head = None
        encoding = session.encoding
        assert isinstance(encoding, ClassicEncoding)
        for piece in chain(listing.pieces(), [b"\n" + encoding.ok]):
            while session.output.paused and not session.status.closed:
                yield self._delivery.drained(session)
            if session.status.closed:
                return
            if piece is not None:
                if head is None:
                    head = encoding.message_head(listing.length + len(b"keys \n"))
                    session.write(head + b"keys ")
                session.write(piece)
            yield None

    def _begin(self, session: Session, listing: Listing) -> None:
        session.output.set_streaming(True)
        listing.begin()
