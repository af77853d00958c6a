"""Long work in slices: long answers, and whatever else would hold up other sessions.

While a long answer is being sent, nothing else is written to that session: replies and events wait
in ``ready`` and follow it. The answer begins when all that was sent before it has left, and only
then is the database read. So an event that was sent earlier tells of a change that the answer
includes, and an event that comes later tells of a later change. All operations that the answer
depends on must be visible before its first byte is sent.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Cooperator
from twisted.python.failure import Failure

from nuntwist.database.listing import Listing
from nuntwist.dialects.classic.replies import NO_DATABASE, NO_LONGER_PRIMARY, Reply, failure
from nuntwist.engine.journal import Journal
from nuntwist.sessions.output import Delivery
from nuntwist.sessions.session import Session


class Streams:
    """Runs all sliced work of this node, one slice a turn, in rotation.

    :param call_later: IReactorTime.callLater.
    """

    def __init__(
        self, call_later: Callable[..., Any], delivery: Delivery, journal: Journal
    ) -> None:
        self._delivery = delivery
        self._journal = journal
        self._slices = Cooperator(
            terminationPredicateFactory=lambda: lambda: True,
            scheduler=lambda call: call_later(0.0, call),
        )

    def work(self, steps: Iterator[object]) -> Deferred[Any]:
        """Run a generator, one step a turn; a step may yield a Deferred to wait for.

        :return: fires when the generator ends; fails with what it raises.
        """
        return self._slices.coiterate(steps)

    def write(self, client: Session, listing: Listing) -> Deferred[Reply | None]:
        """Answer ``keys`` with a listing.

        :return: fires with None when all is written or the client has disconnected, or with a Reply
            if the answer is an error.
        """
        answer: list[Reply] = []
        if client.direct:
            self._begin(client, listing)
        done = self.work(self._steps(client, listing, answer))
        return done.addCallback(lambda _: answer[0] if answer else None)

    def _steps(
        self, client: Session, listing: Listing, answer: list[Reply]
    ) -> Iterator[Deferred[None] | None]:
        if not client.streaming:
            while not client.closed and (client.held or client.ready or client.paused):
                yield self._delivery.drained(client)
            if client.closed:
                return
            if client.database is not listing.database:
                answer.append(NO_DATABASE)
                return
            self._begin(client, listing)
        try:
            lost: list[Failure] = []
            yield self._journal.when_visible(listing.index).addErrback(lost.append)
            if lost:
                answer.append(failure(NO_LONGER_PRIMARY))
            else:
                yield from self._write(client, listing)
        finally:
            listing.close()
            client.streaming = False
            self._delivery.send_ready(client)

    def _write(self, client: Session, listing: Listing) -> Iterator[Deferred[None] | None]:
        head = None
        for piece in chain(listing.pieces(), [b"\n" + client.encoding.ok]):
            while client.paused and not client.closed:
                yield self._delivery.drained(client)
            if client.closed:
                return
            if piece is not None:
                if head is None:
                    head = client.encoding.message_head(listing.length + len(b"keys \n"))
                    client.write(head + b"keys ")
                client.write(piece)
            yield None

    def _begin(self, client: Session, listing: Listing) -> None:
        client.streaming, client.direct = True, False
        listing.begin()
