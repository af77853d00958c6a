"""Keeps a connection to another site: it tries the URLs in turn, logs in, and runs an exchange."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall

from nuntwist.client.connection import Connection, Settings, Status
from nuntwist.client.errors import TEMPORARY, NuntwistError
from nuntwist.links.exchange import MOST_IN_FLIGHT, Exchange, Parts
from nuntwist.links.messages import LinkEnded
from nuntwist.links.site import Site
from nuntwist.links.status import LinkStatus

FIRST_DELAY: Final = 0.1
LONGEST_DELAY: Final = 5.0
"""The bounds, in seconds, of the wait before the next attempt. It doubles each time."""
LONGEST_AFTER_REFUSAL: Final = 60.0
"""The longest wait after a refusal, which only an admin of one of the sites can end."""
STEADY_SECONDS: Final = 0.25
"""After an exchange that has carried frames for so long, the same URL is tried first, after a short
wait. On a line that keeps breaking, a long round needs many connections, and loses each wait."""
QUICK_ATTEMPTS: Final = 100
"""How often the wait stays short when the other site accepts the login but is not ready for the
link. With workers or a load balancer, it is chance whether a connection reaches the primary."""
LONGEST_MESSAGE: Final = 1 << 20
"""Bytes of a message of the other site; a frame is much shorter."""
MOST_UNANSWERED: Final = 8 * MOST_IN_FLIGHT
"""Frames that the other site may leave unanswered. A correct one leaves far fewer."""
NOT_OPENED: Final = "its token was sealed with another secret; add the link again"

Dial: TypeAlias = Callable[[Settings], Connection]
"""Makes the core of a client on some network, and does not start it."""


def no_network(settings: Settings) -> Connection:
    """Stands for :data:`Dial` in a node that has no network.

    :raise NuntwistError: always.
    """
    raise NuntwistError("this node cannot dial other sites")


class Dialer:
    """One link for which this site dials.

    :param stored: the stored text of the link; a link with another text needs another dialer.
    :param token: fires with the token of ``status.user``; with None if it cannot be unsealed.
    :ivar exchange: None while there is no connection.
    """

    def __init__(
        self,
        parts: Parts,
        dial: Dial,
        site: Site,
        status: LinkStatus,
        stored: bytes,
        token: Deferred[bytes | None],
    ) -> None:
        self.site, self.status, self.stored = site, status, stored
        self.exchange: Exchange | None = None
        self._parts, self._dial = parts, dial
        self._urls = deque(status.name.split(","))
        self._token = ""
        self._connection: Connection | None = None
        self._timer: IDelayedCall | None = None
        self._failures = self._misses = self._successes = 0
        self._has_stopped = False
        token.addCallback(self._unsealed)

    def stop(self) -> None:
        """End the connection, and dial no more."""
        self._has_stopped = True
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._end(self._connection, LinkEnded("the link was stopped"))

    def _unsealed(self, token: bytes | None) -> None:
        if token is None:
            self.status.failed(NOT_OPENED)
        elif not self._has_stopped:
            self._token = token.decode()
            self._connect()

    def _connect(self) -> None:
        # This class decides when to try again, so each attempt has a client of its own.
        settings = Settings(
            self._urls[0],
            self.site.database.name.decode(),
            self._token,
            self.status.user,
            max_message_bytes=LONGEST_MESSAGE,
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

    def _status_changed(self, connection: Connection, status: Status) -> None:
        if status == "online":
            self._begin(connection)
        elif status == "offline":
            self._end(connection, LinkEnded(connection.problem))
        elif status == "refused":
            why = f"the login as {self.status.user} was refused: {connection.error}"
            self._end(connection, LinkEnded(why, is_refusal=True))

    def _begin(self, connection: Connection) -> None:
        unanswered = 0

        def answered(outcome: Any) -> None:
            nonlocal unanswered
            unanswered -= 1
            if isinstance(outcome, NuntwistError):
                self._end(connection, LinkEnded(str(outcome), not isinstance(outcome, TEMPORARY)))

        def send(text: str) -> None:
            nonlocal unanswered
            unanswered += 1
            if unanswered > MOST_UNANSWERED:
                raise LinkEnded("the other site sends frames, but does not answer any")
            if connection is self._connection:
                connection.requests.ask("link", {"text": text}, answered)

        exchange = self.exchange = Exchange(self._parts, self.site, self.status, send, "")
        exchange.ended.addCallback(lambda reason: self._end(connection, reason))
        exchange.start()

    def _event(self, event: str, text: str) -> None:
        if event == "link" and self.exchange is not None:
            self.exchange.received(text)

    def _end(self, connection: Connection | None, reason: LinkEnded) -> None:
        if connection is None or connection is not self._connection:
            return
        exchange, self.exchange, self._connection = self.exchange, None, None
        if exchange is not None:
            exchange.end(reason, notify_peer=False)
        connection.close()
        if self._has_stopped:
            return
        is_miss = exchange is not None and not self.status.is_connected and not reason.is_refusal
        was_steady = exchange is not None and exchange.seconds_connected >= STEADY_SECONDS
        self._urls.rotate(0 if was_steady else -1)
        self.status.failed(str(reason))
        # Two connections that replace each other both work for a moment, and must still back off.
        if (was_steady or self.status.successes > self._successes) and not reason.is_refusal:
            self._failures = self._misses = 0
        self._successes = self.status.successes
        longest = LONGEST_AFTER_REFUSAL if reason.is_refusal else LONGEST_DELAY
        self._failures += 1
        # Only the primary of a set takes a link, so all URLs are tried before the wait grows.
        cycles, tried = divmod(self._failures, len(self._urls))
        delay = FIRST_DELAY if tried else min(longest, FIRST_DELAY * 2 ** min(cycles, 16))
        if is_miss and self._misses < QUICK_ATTEMPTS:
            self._misses += 1
            delay = FIRST_DELAY
        self._timer = self._parts.scheduler.call_later(delay, self._connect)
