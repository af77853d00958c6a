"""Maintains an outgoing link: tries the URLs of the other site in turn, logs in, and replicates
over the connection."""

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall

from nuntwist.base.clock import cancel_timer
from nuntwist.client.connection import ClientConnection
from nuntwist.client.errors import TEMPORARY, NuntwistError
from nuntwist.client.settings import ConnectionSettings, Status
from nuntwist.features.links.exchange import MAX_IN_FLIGHT, Exchange, LinkParts
from nuntwist.features.links.messages import LinkEnded
from nuntwist.features.links.site import Site
from nuntwist.features.links.status import LinkStatus

FIRST_DELAY: Final = 0.1
MAX_DELAY: Final = 5.0
"""``FIRST_DELAY`` and ``MAX_DELAY`` bound the exponential backoff before reconnecting, in
seconds."""
MAX_AFTER_REFUSAL: Final = 60.0
"""The maximum delay before reconnecting, in seconds, after the other site has refused the link. It
is long because a refusal usually lasts until an admin intervenes."""
STEADY_SECONDS: Final = 0.25
"""A connection that has worked for this many seconds resets the backoff, and its URL is retried
first. On an unreliable network a long transfer takes many short connections, and backing off after
each would slow it down."""
QUICK_ATTEMPTS: Final = 100
"""How many times to retry with the minimum delay when the remote server accepts the login but not
the link. Only its primary accepts links, and behind a load balancer or with several processes, a
connection reaches the primary only by chance."""
MAX_MESSAGE: Final = 1 << 20
"""The maximum size of a message from the other site, in bytes. A valid frame is much smaller."""
MAX_UNANSWERED: Final = 8 * MAX_IN_FLIGHT
"""The maximum number of frames that the other site may leave unacknowledged. A correct site stays
far below this limit."""
NOT_OPENED: Final = "its token was sealed with another secret; add the link again"

type Dial = Callable[[ConnectionSettings], ClientConnection]
"""Creates a connection of the Python client on a real or simulated network, without starting it."""


def no_network(settings: ConnectionSettings) -> ClientConnection:
    """The :data:`Dial` function of a node that has no network.

    :raise NuntwistError: always.
    """
    raise NuntwistError("this node cannot dial other sites")


class Dialer:
    """Keeps one outgoing link to another site connected, and reconnects with backoff.

    :param stored: the link's user name and encrypted token, as stored in the database. If they
        change, the dialer is replaced.
    :param token: fires with the token of ``status.user``, or with None if it cannot be decrypted.
    :ivar exchange: the replication over the current connection; None while there is no connection.
    """

    def __init__(
        self,
        parts: LinkParts,
        dial: Dial,
        site: Site,
        status: LinkStatus,
        stored: bytes,
        token: Deferred[bytes | None],
    ) -> None:
        self.site = site
        self.status = status
        self.stored = stored
        self.exchange: Exchange | None = None
        self._parts = parts
        self._dial = dial
        self._urls = deque(status.name.split(","))
        self._token = ""
        self._connection: ClientConnection | None = None
        self._timer: IDelayedCall | None = None
        self._failures = 0  # The failed attempts since the link last worked.
        self._misses = 0  # The quick retries since then; at most QUICK_ATTEMPTS.
        self._successes = 0  # The value of status.successes when the last connection ended.
        self._has_stopped = False
        token.addCallback(self._unsealed)

    def stop(self) -> None:
        """Close the connection, and do not reconnect."""
        self._has_stopped = True
        cancel_timer(self._timer)
        self._end(self._connection, LinkEnded("the link was stopped"))

    def _unsealed(self, token: bytes | None) -> None:
        if token is None:
            self.status.failed(NOT_OPENED)
        elif not self._has_stopped:
            self._token = token.decode()
            self._connect()

    def _connect(self) -> None:
        # Each attempt uses a new connection object, so that this class controls the retries instead
        # of the client library.
        settings = ConnectionSettings(
            self._urls[0],
            self.site.database.name.decode(),
            self._token,
            self.status.user,
            max_message_bytes=MAX_MESSAGE,
            on_status=lambda status: self._status_changed(connection, status),
            on_event=self._event,
            needs_current=False,
            logs=False,
        )
        try:
            connection = self._connection = self._dial(settings)
        except NuntwistError as error:
            self.status.failed(str(error))
        else:
            connection.start()

    def _status_changed(self, connection: ClientConnection, status: Status) -> None:
        if status == "online":
            self._begin(connection)
        elif status == "offline":
            self._end(connection, LinkEnded(connection.problem))
        elif status == "refused":
            reason = f"the login as {self.status.user} was refused: {connection.error}"
            self._end(connection, LinkEnded(reason, is_refusal=True))

    def _begin(self, connection: ClientConnection) -> None:
        unanswered = 0

        def on_response(outcome: Any) -> None:
            nonlocal unanswered
            unanswered -= 1
            if isinstance(outcome, NuntwistError):
                self._end(connection, LinkEnded(str(outcome), not isinstance(outcome, TEMPORARY)))

        def send(text: str) -> None:
            nonlocal unanswered
            unanswered += 1
            if unanswered > MAX_UNANSWERED:
                raise LinkEnded("the other site sends frames, but does not acknowledge any")
            if connection is self._connection:
                connection.requests.ask("link", {"text": text}, on_response)

        exchange = self.exchange = Exchange(self._parts, self.site, self.status, send, "")
        exchange.ended.addCallback(lambda reason: self._end(connection, reason))
        exchange.start()

    def _event(self, event: str, text: str) -> None:
        if event == "link" and self.exchange is not None:
            self.exchange.received(text)

    def _end(self, connection: ClientConnection | None, reason: LinkEnded) -> None:
        if connection is None or connection is not self._connection:
            return
        exchange = self.exchange
        self.exchange = None
        self._connection = None
        if exchange is not None:
            exchange.end(reason, notify_peer=False)
        connection.close()
        if self._has_stopped:
            return
        is_miss = exchange is not None and not self.status.is_connected and not reason.is_refusal
        was_steady = exchange is not None and exchange.seconds_connected >= STEADY_SECONDS
        self._urls.rotate(0 if was_steady else -1)
        self.status.failed(str(reason))
        # Reset the back-off only after real progress, and never after a refusal: two connections
        # that keep replacing each other both work briefly, and must still back off.
        if (was_steady or self.status.successes > self._successes) and not reason.is_refusal:
            self._failures = 0
            self._misses = 0
        self._successes = self.status.successes
        longest = MAX_AFTER_REFUSAL if reason.is_refusal else MAX_DELAY
        self._failures += 1
        # Only the primary of the other site accepts a link, so try all its URLs before increasing
        # the delay.
        cycles, tried = divmod(self._failures, len(self._urls))
        delay = FIRST_DELAY if tried else min(longest, FIRST_DELAY * 2 ** min(cycles, 16))
        if is_miss and self._misses < QUICK_ATTEMPTS:
            self._misses += 1
            delay = FIRST_DELAY
        self._timer = self._parts.scheduler.call_later(delay, self._connect)
