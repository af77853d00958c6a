"""auth, use-db: logins, and how failed ones are counted, logged and delayed."""

from __future__ import annotations

import hmac
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.commands.common import named, refuse_if_dropped
from nuntwist.counters import NodeInfo
from nuntwist.database.catalogue import Catalogue
from nuntwist.database.database import SIGNED, SIGNING_KEYS, Database
from nuntwist.database.limits import TELL_SECONDS
from nuntwist.engine.access import Access
from nuntwist.engine.dispatch import Outcome
from nuntwist.engine.pipeline import Pipeline
from nuntwist.errors import CommandError
from nuntwist.language.replies import INVALID, OK, STILL_VALID, VALID, Reply
from nuntwist.security import ScryptSecrets
from nuntwist.sessions.login_throttle import REFUSAL_SECONDS, Login, LoginThrottle, address_of
from nuntwist.sessions.session import Client
from nuntwist.sessions.signed_tokens import Claims, Keys, SigningKeys, check

INVALID_TOKEN = b"Invalid token"
TOO_MANY_FAILURES = b"too many failed logins from this address: try again later"


@dataclass(eq=False)
class Attempts:
    """Tries logins, at once or later.

    :param throttle: remembers the failures of each address.
    :param call_later: IReactorTime.callLater.
    """

    _log = Logger()

    throttle: LoginThrottle
    pipeline: Pipeline
    call_later: Callable[..., Any]
    _logged_at: float = -math.inf

    def run(
        self, client: Client, sent: Login, login: Callable[[], Reply | Deferred[Reply]]
    ) -> Outcome:
        """Try a login at once, or later if too many logins from its address have failed.

        :param sent: the command and its arguments. A login that was correct before from this
            address is not delayed.
        :param login: tries it; it is not called if the delay would be too long.
        """
        logins, peer = self.throttle, client.peer

        def attempt() -> Reply | Deferred[Reply]:
            try:
                outcome = login()
            except CommandError:
                logins.forget(peer, sent)
                raise
            return (
                outcome.addCallbacks(note, fail) if isinstance(outcome, Deferred) else note(outcome)
            )

        def note(reply: Reply) -> Reply:
            if reply is OK or reply is VALID:
                logins.passed(peer, sent)
            return reply

        def fail(reason: Failure) -> Failure:
            logins.forget(peer, sent)
            return reason

        wait = logins.wait(peer, sent)
        if wait == 0.0:
            return attempt()
        self.pipeline.counters.delayed_logins += 1
        turn: Deferred[None] = Deferred()
        self.call_later(REFUSAL_SECONDS if wait is None else wait, turn.callback, None)

        def go(_: None) -> Reply | Deferred[Reply]:
            if wait is None:
                raise CommandError(TOO_MANY_FAILURES)
            self.pipeline.commit()
            return attempt()

        return turn.addCallback(go)

    def refused(self, client: Client) -> None:
        """Count and log a login with wrong credentials, without these."""
        self.pipeline.counters.failed_logins += 1
        self._log.info("wrong credentials from {peer}", peer=client.peer)
        if self.throttle.failed(client.peer):
            self._log.warn(
                "{count} logins in a row failed from the address of {peer}: further ones are"
                " delayed, longer with each failure; if these are your own clients, give them the"
                " right token",
                count=self.pipeline.limits.failed_logins,
                peer=client.peer,
            )

    def unchecked(self, reason: Failure) -> Failure:
        """Count a login that was refused because too many wait, and log one a minute."""
        reason.trap(CommandError)
        counters, now = self.pipeline.counters, self.pipeline.seconds()
        counters.refused_logins += 1
        if now >= self._logged_at + TELL_SECONDS:
            self._logged_at = now
            self._log.warn(
                "logins are refused because too many tokens wait to be checked ({count} since the"
                " start): many clients log in for the first time, or tokens are being guessed; see"
                " the addresses of wrong credentials in this log, and block them",
                count=counters.refused_logins,
            )
        return reason


@dataclass(eq=False)
class Logins:
    """The commands that log in.

    :param info: has the credentials of the admin.
    :param secrets: checks tokens.
    :param signing_keys: opens the keys that signed tokens are checked with.
    :param access: selects databases.
    """

    attempts: Attempts
    catalogue: Catalogue
    info: NodeInfo
    secrets: ScryptSecrets
    signing_keys: SigningKeys
    access: Access

    def auth(self, client: Client, arguments: tuple[bytes, bytes]) -> Outcome:
        """Make this session an admin's. After a wrong password it keeps the rights it has."""
        sent = (b"auth", *arguments)
        return self.attempts.run(client, sent, lambda: self._auth(client, *arguments))

    def _auth(self, client: Client, user: bytes, password: bytes) -> Reply:
        right_user = hmac.compare_digest(user, self.info.user)
        right_password = self._is_password(password)
        if right_user and right_password:
            client.admin = True
            if client.database is not None:
                client.database.review_arbiter(client)
                self.access.review_page(client)
            return VALID
        self.attempts.refused(client)
        return STILL_VALID if client.admin else INVALID

    def _is_password(self, given: bytes) -> bool:
        """Whether a text is the admin password. Some clients send spaces around it; these are
        ignored unless the password has them."""
        password = self.info.password
        exactly = hmac.compare_digest(given, password)
        return hmac.compare_digest(given.strip(b" "), password) or exactly

    def use_db(self, client: Client, arguments: tuple[bytes, bytes, bytes]) -> Outcome:
        """Select a database with its token or as one of its users; an admin can also use the admin
        password."""
        name, second, third = arguments
        if second == SIGNED and third and name != self.catalogue.admin.name:
            # A signature cannot be guessed, so this login is not throttled.
            return self._use(client, *arguments)
        sent = (b"use-db", *arguments)
        return self.attempts.run(client, sent, lambda: self._use(client, *arguments))

    def _use(
        self, client: Client, name: bytes, second: bytes, third: bytes
    ) -> Reply | Deferred[Reply]:
        database = named(self.catalogue, name)
        if database is self.catalogue.admin:
            # It has no users, and its token, the admin password, may contain spaces.
            right = self._is_password(second + b" " + third if third else second)
            return self._select(client, database, None, right)
        if client.admin and self._is_password(second + b" " + third if third else second):
            # An admin needs no token of the database.
            return self._select(client, database, None, True)
        third = third.partition(b" ")[0]
        if second == SIGNED and third:
            return self._use_signed(client, database, third)
        user, token = (second, third) if third else (None, second)
        stored = database.user_token(user)
        # The time it takes must not reveal whether the user exists.
        checked = self.secrets.verify(
            token,
            self.secrets.hash_of_no_token if stored is None else stored,
            address_of(client.peer),
            self.attempts.throttle.failures(client.peer),
        )

        def select(right: bool) -> Reply:
            if stored is None or database.user_token(user) != stored:
                right = False
            refuse_if_dropped(self.catalogue, database)
            return self._select(client, database, user, right)

        return checked.addCallbacks(select, self.attempts.unchecked)

    def _use_signed(
        self, client: Client, database: Database, token: bytes
    ) -> Reply | Deferred[Reply]:
        kept = database.value(SIGNING_KEYS)
        if kept is None:
            return self._select(client, database, None, False)

        def select(keys: Keys | None) -> Reply:
            refuse_if_dropped(self.catalogue, database)
            if database.value(SIGNING_KEYS) != kept:
                # They were changed meanwhile.
                raise CommandError(INVALID_TOKEN)
            if keys is None:
                # This node cannot unseal the keys, so this does not count as a failed login.
                raise CommandError(INVALID_TOKEN)
            claims = check(token, keys, database.name, self.access.wall())
            if claims is None:
                return self._select(client, database, None, False)
            return self._select(client, database, claims.subject, True, claims)

        return self.signing_keys.keys(kept, database.name).addCallback(select)

    def _select(
        self,
        client: Client,
        database: Database,
        user: bytes | None,
        right: bool,
        claims: Claims | None = None,
    ) -> Reply:
        if not right:
            self.attempts.refused(client)
            raise CommandError(INVALID_TOKEN)
        self.access.select(client, database, user, claims)
        return OK
