"""Runs forwarded requests on the primary, each once.

For each client in a request a session without a connection is made. Its commands are authorised and
decided like those of any other client. The replies are kept with the changes
(:mod:`nuntwist.engine.retries`), and are sent back at once, with the index of the last operation:
the secondary answers its clients when it has applied that.

A request has the limits of a turn on the direct path. When its time or its room for replies is used
up, the remaining commands are not run and get no reply; the sender forwards them again.

A request that changed nothing is not kept. If it comes again it runs again, because its sender
never got an answer.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from twisted.internet.defer import Deferred

from nuntwist.cluster.forwarding.requests import ClientIdentity, Forward, is_forwarded
from nuntwist.database.catalogue import Catalogue
from nuntwist.dialects.classic.parser import Request
from nuntwist.dialects.classic.replies import LINES, Reply, failure
from nuntwist.engine.blocking import is_blocking
from nuntwist.engine.pipeline import Pipeline
from nuntwist.engine.retries import Kept, Retries
from nuntwist.errors import CommandError
from nuntwist.sessions.session import GONE, Session, SignedToken
from nuntwist.values import stamp_milliseconds

Answer = Callable[[int, int, tuple[Reply, ...]], None]
"""Called with the session, the index that the replies depend on, and the replies."""
NOT_FORWARDED: Final = failure(b"this is no command to forward")
REQUEST_TURNS: Final = 2
"""The time of a request, in turns. A full request of small writes fits, so it is sent once."""


class Executor:
    """Runs the requests of all nodes.

    :param pipeline: of the primary.
    :param catalogue: of the primary.
    """

    def __init__(self, pipeline: Pipeline, catalogue: Catalogue) -> None:
        self._pipeline = pipeline
        self._catalogue = catalogue
        self._retries = Retries(pipeline, catalogue.admin)
        # Requests that wait for a hash, with the client.
        self._waiting: dict[tuple[int, int], Session] = {}

    def stop(self) -> None:
        """This node is primary no longer: what waits for a hash must not be decided later."""
        for client in self._waiting.values():
            client.closed = True
        self._waiting.clear()

    def run(self, sender: str, message: Forward, answer: Answer) -> None:
        """Run a request, or answer it again.

        :param sender: the address of the node, for logs.
        :param answer: called once, now or later; not at all if this node stops being primary first.
        """
        journal = self._pipeline.journal
        session, number = message.session, message.request
        if session == 0:
            try:
                session = self._retries.open()
            except CommandError as error:
                # A primary that hands over stays silent: the request is sent to the next one.
                if journal.not_primary is None:
                    answer(0, 0, (failure(error.message),))
                return
            answer(session, journal.index, ())
            return
        kept = self._retries.find(session)
        if kept is None:
            answer(0, journal.index, ())
        elif number in kept.answers:
            answer(session, journal.index, kept.replies(number))
        elif number >= kept.lowest and (session, number) not in self._waiting:
            self._run(sender, message, answer)

    def _run(self, sender: str, message: Forward, answer: Answer) -> None:
        pipeline = self._pipeline
        clients: dict[ClientIdentity, Session] = {}
        replies: list[Reply] = []
        before, room = pipeline.journal.index, pipeline.limits.output_high_water
        deadline = pipeline.seconds() + REQUEST_TURNS * pipeline.limits.turn_seconds
        for identity, text in message.items:
            if replies and (room < 0 or pipeline.seconds() > deadline):
                break
            client = clients.get(identity)
            if client is None:
                client = clients[identity] = self._client(sender, identity)
            request = pipeline.dispatcher.parse(text, client.page is not None)
            if isinstance(request, Reply):
                replies.append(request)
            elif not is_forwarded(request):
                replies.append(NOT_FORWARDED)
            elif is_blocking(request):
                if len(message.items) == 1:
                    self._run_blocking(client, request, message, answer)
                    return
                replies.append(NOT_FORWARDED)
            else:
                replies.append(pipeline.dispatcher.reply(client, request))
                room -= sum(map(len, replies[-1].messages))
        self._answer(message, answer, replies, pipeline.journal.index > before)

    def _run_blocking(
        self, client: Session, request: Request, message: Forward, answer: Answer
    ) -> None:
        pipeline, place = self._pipeline, (message.session, message.request)

        def answered(reply: Reply) -> None:
            # Nothing happens between the decision and this, so both are in one batch.
            if not client.closed:
                self._waiting.pop(place, None)
                self._answer(message, answer, (reply,), reply.error is None)

        outcome = pipeline.dispatcher.outcome(client, request)
        if isinstance(outcome, Deferred):
            self._waiting[place] = client
            outcome.addErrback(pipeline.blocking.failed).addCallback(answered)
        elif isinstance(outcome, Reply):
            answered(outcome)

    def _answer(
        self, message: Forward, answer: Answer, replies: Sequence[Reply], changed: bool
    ) -> None:
        pipeline, sent = self._pipeline, tuple(replies)
        if changed:
            kept = self._retries.find(message.session) or Kept(1, {})
            kept.add(message.request, message.lowest, sent)
            self._retries.keep(message.session, kept)
        pipeline.open_turn()
        answer(message.session, pipeline.journal.index, sent)

    def _client(self, sender: str, identity: ClientIdentity) -> Session:
        client = Session(GONE, LINES, sender)
        now = stamp_milliseconds(self._pipeline.journal.stamps.wall()) / 1000.0
        is_over = identity.until is not None and now >= identity.until
        if identity.database is not None and not is_over:
            # A dropped database counts as not selected, and so does one whose signed token has
            # expired while the command waited.
            client.database = self._catalogue.by_id.get(identity.database)
        client.user = None if client.database is None else identity.user
        client.admin, client.page = identity.admin, identity.page
        if client.database is not None and identity.rights is not None:
            client.tokens[client.database] = _signed(identity.rights)
        return client


def _signed(rights: bytes) -> SignedToken:
    """The permissions in a signed token; none if they cannot be decoded, as those of a later
    version."""
    try:
        return SignedToken(rights)
    except CommandError:
        return SignedToken(b"")
