"""Calls the application's ``get_token``: before a connection, and to renew a signed token.

The JavaScript client has the same timing, in nuntwist/web/tokens.js.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Protocol

from nuntwist.client.errors import NuntwistError, Unauthorized, Unavailable
from nuntwist.client.health import HealthHost, OneShotTimer
from nuntwist.client.requests import Reply

TOKEN_SECONDS: Final = 35.0
"""The timeout of ``get_token``."""
KEEP_TOKEN_SECONDS: Final = 10.0
"""A token that no login has used serves further connection attempts for this time."""
FIRST_RENEWAL_SECONDS: Final = 4.0
MIN_RENEWAL_SECONDS: Final = 2.0
"""The back-off of a renewal starts at ``FIRST_RENEWAL_SECONDS``, and doubles. Near the expiry it
shrinks to a quarter of the remaining time, but not below ``MIN_RENEWAL_SECONDS``."""


class TokenHost(HealthHost, Protocol):
    """What a :class:`TokenSource` needs from asyncio or Twisted."""

    def fetch_token(self, get_token: Callable[[], Any], reply: Reply) -> None:
        """Call the application's ``get_token``; pass its result or exception to ``reply``."""


@dataclass(eq=False, repr=False)
class TokenSource:
    """Provides the tokens of one session. It waits for at most one call of ``get_token``.

    :param token: the fixed token, if there is no ``get_token``.
    :param log_in: sends the login of a renewal, with the token from :meth:`take`.
    """

    _host: TokenHost
    _rng: random.Random
    _token: str | None
    _get_token: Callable[[], Any] | None
    _log_in: Callable[[], None]

    def __post_init__(self) -> None:
        self._fetched_at: float | None = None  # None once a login has used the token.
        self._generation = 0  # Incremented whenever the call in flight becomes obsolete.
        self._timer = OneShotTimer(self._host.call_later)
        self._expiring: str | None = None  # The token that is being renewed.
        self._expires = 0.0
        self._back_off = FIRST_RENEWAL_SECONDS

    def fetch(
        self, on_token: Callable[[], None], on_error: Callable[[NuntwistError], None]
    ) -> None:
        """Get a token for :meth:`take`, and call one of the two functions, possibly at once."""
        self.cancel()
        generation = self._generation

        def finish(outcome: object) -> None:
            if generation != self._generation:
                return
            self.cancel()
            if isinstance(outcome, str | None):
                self._token = outcome
                self._fetched_at = self._host.seconds()
                on_token()
            else:
                # Report only the type, because bytes or an HTTP response may contain the token.
                what = repr(outcome) if isinstance(outcome, Exception) else type(outcome).__name__
                on_error(Unauthorized(f"a token must be a str, but there was {what}"))

        if self._get_token is None or self._has_unused_token():
            on_token()
            return
        self._after(TOKEN_SECONDS, partial(on_error, Unavailable("get_token has not returned")))
        self._host.fetch_token(self._get_token, finish)

    def take(self) -> str | None:
        """Return the token for a login. The next :meth:`fetch` calls ``get_token`` again."""
        self._fetched_at = None
        return self._token

    def renew(self, seconds: float) -> None:
        """Begin to replace the token of the last login, which expires in that many seconds."""
        self._expiring = self._token
        self._expires = self._host.steady_seconds() + seconds
        self._back_off = FIRST_RENEWAL_SECONDS
        self._try_renewal()

    def retry_renewal(self, _error: NuntwistError | None = None) -> None:
        """Repeat a failed renewal after a back-off. The token's expiry ends the connection, and so
        the attempts."""
        left = self._expires - self._host.steady_seconds()
        longest = min(self._back_off, max(MIN_RENEWAL_SECONDS, left / 4))
        self._back_off *= 2
        self._after(longest * (1 + self._rng.random()) / 2, self._try_renewal)

    def cancel(self) -> None:
        """Abandon the call in flight, and any further attempts to renew."""
        self._generation += 1
        self._timer.cancel()

    def _has_unused_token(self) -> bool:
        if self._fetched_at is None:
            return False
        return abs(self._host.seconds() - self._fetched_at) < KEEP_TOKEN_SECONDS

    def _try_renewal(self) -> None:
        self.fetch(self._log_in_if_new, self.retry_renewal)

    def _log_in_if_new(self) -> None:
        # Many providers return their cached token until shortly before it expires.
        token = self.take()
        if token == self._expiring:
            self.retry_renewal()
        else:
            self._log_in()

    def _after(self, seconds: float, step: Callable[[], None]) -> None:
        def run() -> None:
            self.cancel()
            step()

        self._timer.start(seconds, run)
