"""Blocking commands: they wait for something, or change the session itself.

Such a command is in no batch with others. The commands behind it on the same connection wait until
it is answered.

A *write concern* says which nodes must have a write before it is answered: ``primary`` (the node
that decided it) or ``majority``. A session can have its own; otherwise that of the node applies. If
the node's own is ``majority``, no operation is visible before a majority has it, and nothing here
is needed. A session with a concern of its own does not use the fast path: each of its writes is
answered by itself, when its concern is met or the timeout is over. A write whose concern was not
met in time may still be kept, so the writer is told that the outcome is unknown.

A *linearizable* read waits until the primary has confirmed, after the read arrived, that it is
still the primary, and until all that it had logged by then is committed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.database.listing import Listing
from nuntwist.dialects.classic import parser
from nuntwist.dialects.classic.parser import TIMEOUT_MS, Concern
from nuntwist.dialects.classic.replies import NO_LONGER_PRIMARY, Reply, failure
from nuntwist.engine.dispatch import Dispatcher, Outcome
from nuntwist.engine.journal import Journal
from nuntwist.engine.long_answers import Streams
from nuntwist.errors import CommandError
from nuntwist.sessions.session import Session

NOT_MET: Final = b"outcome unknown: write concern not met in %d ms"
NOT_CONFIRMED: Final = b"no primary has confirmed the read in %d ms"
BEHIND: Final = b"this node has not caught up with its primary in %d ms"


def is_blocking(request: parser.Request) -> bool:
    """Whether a command may wait, or changes the session. A write to a secure key may wait for a
    hash."""
    command = request.command
    if command.waits or not (command.right and command.writes):
        return command.waits
    key = request.arguments[0]
    return isinstance(key, bytes) and key.startswith(b"$$")


class BlockingCommands:
    """Runs blocking commands, and commands that wait for a write or read concern.

    :param reply: answers a command, and ends the current batch.
    :param enqueue: lets the backlog of a session be run in a later turn.
    """

    _log = Logger()

    def __init__(
        self,
        dispatcher: Dispatcher,
        concerns: WriteConcerns,
        streams: Streams,
        journal: Journal,
        reply: Callable[[Session, Reply], None],
        enqueue: Callable[[Session], None],
    ) -> None:
        self._dispatcher = dispatcher
        self._concerns = concerns
        self._streams = streams
        self._journal = journal
        self._reply = reply
        self._enqueue = enqueue

    def run(self, client: Session, request: parser.Request) -> None:
        """Run a command; the current batch must be empty."""
        writes, concerns = request.command.writes, self._concerns
        if not writes and request.command.right and client.linearizable:
            self._read_late(client, request)
            return
        outcome = self._dispatcher.outcome(client, request)
        if writes and client.concern is not None:
            outcome, writes = concerns.outcome(client, outcome), False
        self.answer(client, outcome, writes)

    def _read_late(self, client: Session, request: parser.Request) -> None:
        """Run a linearizable read when this node is up to date."""

        def read(_: object) -> Any:
            outcome = self._dispatcher.outcome(client, request)
            if isinstance(outcome, Listing):
                return self._streams.write(client, outcome)
            return outcome

        confirmed = self._concerns.when_linearizable()
        self.answer(client, confirmed.addCallback(read), False)

    def answer(self, client: Session, outcome: Outcome, writes: bool) -> None:
        """Answer a command now, or when its outcome is known.

        :param writes: whether it can change data. Then its answer waits until all that was decided
            before it is visible.
        """
        if isinstance(outcome, Reply):
            self._reply(client, outcome)
            return
        client.waiting = True
        answered: Deferred[Any] = (
            self._streams.write(client, outcome) if isinstance(outcome, Listing) else outcome
        )
        answered.addErrback(self.failed)
        answered.addCallback(self._answer_late, client, writes)

    def failed(self, reason: Failure) -> Reply:
        """The reply to a command that has failed; an unexpected error is logged."""
        error = reason.value
        if isinstance(error, CommandError):
            return failure(error.message)
        self._log.failure("unexpected error in a command", failure=reason)
        return failure(b"internal error: see the log of the node")

    def _answer_late(self, reply: Reply | None, client: Session, writes: bool) -> None:
        client.waiting = False
        if client.closed:
            return
        if reply is not None:
            if writes:
                client.needed = self._journal.index
            self._reply(client, reply)
        self._enqueue(client)


class WriteConcerns:
    """The write and read concerns of a node's sessions.

    :param commit: ends the current batch.
    :param call_later: IReactorTime.callLater.
    :ivar default: the concern of the node.
    """

    def __init__(
        self, journal: Journal, commit: Callable[[], None], call_later: Callable[..., Any]
    ) -> None:
        self._journal = journal
        self._commit = commit
        self._call_later = call_later
        self._writers: dict[Deferred[None], None] = {}
        self.default = Concern(False, TIMEOUT_MS)

    # -- whose concern rules -----------------------------------------------------------------

    def of(self, client: Session) -> Concern:
        """The write concern that applies to a session, with its timeout."""
        own = client.concern
        if own is None or own.milliseconds is not None:
            return own or self.default
        return Concern(own.majority, self.default.milliseconds)

    def time_of(self, client: Session) -> int:
        """For how many milliseconds the writes of a session wait."""
        return self.of(client).milliseconds or TIMEOUT_MS

    def holds(self, client: Session, writes: bool) -> bool:
        """Whether a read or a write of a key by this session waits for a concern of its own."""
        return client.concern is not None if writes else client.linearizable

    # -- writes ------------------------------------------------------------------------------

    def outcome(self, client: Session, outcome: Outcome) -> Outcome:
        """Delay the answer to a write until its concern is met."""
        if isinstance(outcome, Reply):
            return self._after(client, outcome) if self._journal.ops else outcome
        if isinstance(outcome, Deferred):
            late: Deferred[Any] = outcome
            return late.addCallback(lambda reply: self._after(client, reply))
        return outcome

    def _after(self, client: Session, reply: Reply) -> Any:
        if reply.error is not None:
            return reply
        journal, milliseconds = self._journal, self.time_of(client)
        self._commit()
        met = self._when_stored(journal.index, self.of(client).majority)
        self._writers[met] = None

        def answer(result: Failure | None) -> Reply | Failure:
            del self._writers[met]
            # The wait is over, so the answer does not wait until the operation is visible to all.
            client.needed = min(client.needed, journal.visible)
            return result or reply

        return self._within(met, milliseconds, NOT_MET).addBoth(answer)

    def _when_stored(self, index: int, by_majority: bool) -> Deferred[None]:
        journal = self._journal
        return journal.when(
            lambda: (
                index <= min(journal.index, journal.committed if by_majority else journal.durable)
            )
        )

    def _within(self, done: Deferred[Any], milliseconds: int, error: bytes) -> Deferred[Any]:
        """Limit a wait. All its failures become CommandErrors.

        :param error: for a timeout, with ``%d`` for the time.
        """
        if done.called:
            return done
        timer = self._call_later(milliseconds / 1000.0, done.cancel)

        def ended(result: Any) -> Any:
            if timer.active():
                timer.cancel()
            if isinstance(result, Failure) and not result.check(CommandError):
                is_late = result.check(CancelledError)
                raise CommandError(error % milliseconds if is_late else NO_LONGER_PRIMARY)
            return result

        return done.addBoth(ended)

    def fail_writers(self) -> None:
        """This node is no longer primary: the outcome of the waiting writes is unknown."""
        for done in tuple(self._writers):
            if not done.called:
                done.errback(CommandError(NO_LONGER_PRIMARY))

    # -- reads -------------------------------------------------------------------------------

    def when_linearizable(self) -> Deferred[None]:
        """Wait until a linearizable read may run: first for the answer of the primary, then until
        this node has the operations up to the index in it. Each wait has the timeout of a write
        concern.

        :return: fires with None; fails with CommandError, whose text is for the reader.
        """
        milliseconds = self.default.milliseconds or TIMEOUT_MS
        return self._within(self._journal.log.confirm(), milliseconds, NOT_CONFIRMED).addCallback(
            lambda index: self._within(self._when_stored(index, True), milliseconds, BEHIND)
        )
