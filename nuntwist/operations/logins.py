"""auth, use-db, write-concern, read-concern, ping, help, list-commands."""

from __future__ import annotations

import hmac
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.access.login_throttle import REFUSAL_SECONDS, Login, LoginThrottle, address_of
from nuntwist.access.secrets import ScryptSecrets
from nuntwist.access.signed_tokens import Keys, SigningKeys, check
from nuntwist.counters import NodeInfo
from nuntwist.database.catalogue import Catalogue
from nuntwist.database.database import SIGNED, SIGNING_KEYS, Database
from nuntwist.database.limits import TELL_SECONDS
from nuntwist.dialects.classic.commands import BY_WORD, help_message
from nuntwist.dialects.classic.parser import parse_concern, shorten
from nuntwist.dialects.classic.replies import (
    FRAMES,
    INVALID,
    NOT_CAUGHT_UP,
    OK,
    STILL_VALID,
    VALID,
    Reply,
)
from nuntwist.engine.dispatch import Outcome
from nuntwist.engine.journal import Currency
from nuntwist.engine.pipeline import Pipeline
from nuntwist.engine.revocation import Access
from nuntwist.errors import CommandError
from nuntwist.operations.common import listing, named, refuse_if_dropped
from nuntwist.sessions.session import Session

INVALID_TOKEN = b"Invalid token"
TOO_MANY_FAILURES = b"too many failed logins from this address: try again later"
_log = Logger()


@dataclass(eq=False)
class Connection:
    """The commands about the connection itself: who it is, and its concerns.

    :param info: has the credentials of the admin.
    :param throttle: remembers the failed logins of each address.
    :param call_later: IReactorTime.callLater.
    """

    pipeline: Pipeline
    catalogue: Catalogue
    info: NodeInfo
    secrets: ScryptSecrets
    signing_keys: SigningKeys
    access: Access
    throttle: LoginThrottle
    call_later: Callable[..., Any]
    _logged_at: float = -math.inf

    def ping(self, client: Session) -> Reply:
        """Answer pong."""
        return Reply((b"pong\n",))

    def help(self, client: Session, word: bytes) -> Reply:
        """Explain one command, or all."""
        message = help_message(word)
        if message is None:
            raise CommandError(b"unknown command: " + shorten(word))
        return Reply((message,))

    def list_commands(self, client: Session) -> Reply:
        """The words of all commands."""
        return listing(b"commands-list", BY_WORD)

    def write_concern(self, client: Session, text: bytes) -> Reply:
        """Set the write concern of this session; without an argument, show it."""
        if not text:
            return Reply((b"write-concern " + self.pipeline.concerns.of(client).encode() + b"\n",))
        client.set_concerns(
            None if text == b"default" else parse_concern(text), client.linearizable
        )
        return OK

    def read_concern(self, client: Session, word: bytes) -> Reply:
        """Set the read concern of this session."""
        if word not in (b"local", b"linearizable"):
            raise CommandError(b"a read concern is local or linearizable: " + shorten(word))
        client.set_concerns(client.concern, word == b"linearizable")
        return OK

    def auth(self, client: Session, user: bytes, password: bytes) -> Outcome:
        """Make this session an admin's. After a wrong password it keeps the rights it has."""
        return self._throttled(client, self._auth, (b"auth", user, password))

    def use_db(self, client: Session, name: bytes, second: bytes, third: bytes) -> Outcome:
        """Select a database with its token or as one of its users; an admin can also use the admin
        password."""
        is_there = client.admin and name in self.catalogue.by_name
        if self.pipeline.journal.currency is Currency.STARTING and not is_there:
            if client.encoding is FRAMES and not client.admin:
                # Published clients for browsers repeat a login only on a new connection.
                client.ending, client.close_reason = True, NOT_CAUGHT_UP
                self.pipeline.enqueue(client)
            raise CommandError(NOT_CAUGHT_UP)
        if second == SIGNED and third and name != self.catalogue.admin.name:
            # A signature cannot be guessed, so this login is not throttled.
            return self._use(client, name, second, third)
        return self._throttled(client, self._use, (b"use-db", name, second, third))

    def _throttled(self, client: Session, login: Callable[..., Any], sent: Login) -> Outcome:
        """Try a login at once, or later if too many logins from its address have failed."""

        def remember(reply: Any) -> Any:
            if reply is OK or reply is VALID:
                self.throttle.passed(client.peer, sent)
            else:
                self.throttle.forget(client.peer, sent)
            return reply

        def attempt(_: None = None) -> Any:
            if wait is None:
                raise CommandError(TOO_MANY_FAILURES)
            if wait:
                self.pipeline.commit()
            try:
                reply = login(client, *sent[1:])
            except CommandError:
                remember(None)
                raise
            return reply.addBoth(remember) if isinstance(reply, Deferred) else remember(reply)

        wait = self.throttle.wait(client.peer, sent)
        if wait == 0.0:
            outcome: Outcome = attempt()
            return outcome
        self.pipeline.counters.delayed_logins += 1
        turn: Deferred[None] = Deferred()
        self.call_later(REFUSAL_SECONDS if wait is None else wait, turn.callback, None)
        return turn.addCallback(attempt)

    def _auth(self, client: Session, user: bytes, password: bytes) -> Reply:
        right_user = hmac.compare_digest(user, self.info.user)
        right_password = self._is_password(password)
        if right_user and right_password:
            client.admin = True
            if client.database is not None:
                client.database.review_arbiter(client)
                self.access.review_page(client)
            return VALID
        self._count_failure(client)
        return STILL_VALID if client.admin else INVALID

    def _is_password(self, given: bytes) -> bool:
        """Whether a text is the admin password. Some clients send spaces around it; these are
        ignored unless the password has them."""
        password = self.info.password
        exactly = hmac.compare_digest(given, password)
        return hmac.compare_digest(given.strip(b" "), password) or exactly

    def _use(self, client: Session, name: bytes, second: bytes, third: bytes) -> Outcome:
        database = named(self.catalogue, name)
        # $admin has no users. Its token is the password, which may contain spaces.
        is_admins = database is self.catalogue.admin
        password = second + b" " + third if third else second
        if (is_admins or client.admin) and self._is_password(password):
            self.access.select(client, database, None, None)
            return OK
        if is_admins:
            raise self._wrong_token(client)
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
            self.throttle.failures(client.peer),
        )

        def select(right: bool) -> Reply:
            refuse_if_dropped(self.catalogue, database)
            if not right or stored is None or database.user_token(user) != stored:
                raise self._wrong_token(client)
            self.access.select(client, database, user, None)
            return OK

        return checked.addCallbacks(select, self._unchecked)

    def _use_signed(self, client: Session, database: Database, token: bytes) -> Outcome:
        kept = database.value(SIGNING_KEYS)
        if kept is None:
            raise self._wrong_token(client)

        def select(keys: Keys | None) -> Reply:
            refuse_if_dropped(self.catalogue, database)
            if keys is None or database.value(SIGNING_KEYS) != kept:
                # They cannot be unsealed here, or were changed meanwhile: no failure of the client.
                raise CommandError(INVALID_TOKEN)
            claims = check(token, keys, database.name, self.access.wall())
            if claims is None:
                raise self._wrong_token(client)
            self.access.select(client, database, claims.subject, claims)
            return OK

        return self.signing_keys.keys(kept, database.name).addCallback(select)

    def _wrong_token(self, client: Session) -> CommandError:
        self._count_failure(client)
        return CommandError(INVALID_TOKEN)

    def _count_failure(self, client: Session) -> None:
        self.pipeline.counters.failed_logins += 1
        _log.info("wrong credentials from {peer}", peer=client.peer)
        if self.throttle.failed(client.peer):
            _log.warn(
                "{count} logins in a row failed from the address of {peer}: further ones are"
                " delayed, longer with each failure; if these are your own clients, give them the"
                " right token",
                count=self.pipeline.limits.failed_logins,
                peer=client.peer,
            )

    def _unchecked(self, reason: Failure) -> Failure:
        """Count a login that was refused because too many wait, and log one a minute."""
        reason.trap(CommandError)
        counters, now = self.pipeline.counters, self.pipeline.seconds()
        counters.refused_logins += 1
        if now >= self._logged_at + TELL_SECONDS:
            self._logged_at = now
            _log.warn(
                "logins are refused because too many tokens wait to be checked ({count} since the"
                " start): many clients log in for the first time, or tokens are being guessed; see"
                " the addresses of wrong credentials in this log, and block them",
                count=counters.refused_logins,
            )
        return reason
