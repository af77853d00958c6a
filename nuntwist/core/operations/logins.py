"""The operations that log in: as an admin, and to a database."""

import hmac
from collections.abc import Callable, Sequence, Set
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NoReturn

from msgspec import structs
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred, succeed
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.base.limits import Limits
from nuntwist.base.log_throttle import LogThrottle
from nuntwist.base.metrics import Counters, NodeInfo
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.operations.common import named, refuse_if_dropped, selected
from nuntwist.core.operations.presence import Presence
from nuntwist.core.operations.visitors import NO_MORE_VISITORS, Visitors
from nuntwist.core.pipeline.batches import Batches
from nuntwist.core.pipeline.idempotency import IdempotencyTable
from nuntwist.core.pipeline.revocation import AccessRevoker
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.requests import Credentials, Visitor
from nuntwist.core.protocol.calls.results import Authenticated, LoggedIn, Paused
from nuntwist.core.protocol.classic.encoding import FRAMES
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.session import Session
from nuntwist.errors import (
    ALREADY_LOGGED,
    NOT_CAUGHT_UP,
    RULES_CHANGED,
    CommandError,
    Error,
    ErrorKind,
)
from nuntwist.model.access.policy import Principal
from nuntwist.model.access.rules.definitions import SIGNED_USER, Provider
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.access.tokens import causes, openid, user_ids
from nuntwist.model.access.tokens.jwt import Keys, SigningKeys, check
from nuntwist.model.access.tokens.login_throttle import (
    REFUSAL_SECONDS,
    Login,
    LoginThrottle,
    address_of,
)
from nuntwist.model.access.tokens.secrets import ScryptSecrets
from nuntwist.model.access.tokens.verifier import MAX_TOKEN, Key, SignatureCache, unverified
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import SIGNED, SIGNING_KEYS, StoredDatabase

INVALID_TOKEN = Error(ErrorKind.UNAUTHORIZED, b"Invalid token")
TOO_MANY_FAILURES = b"too many failed logins from this address: try again later"
ADMINS_CONNECTION = b"the admin has logged in on this connection: open another one"
INCOMPLETE_USE_DB = b"use-db must be followed by a database name and a token"
MAX_CREDENTIALS: Final = MAX_TOKEN + (8 << 10)
"""The maximum total bytes of a login's token and names, which stay in memory while the login
waits."""
NEW_CLIENT_CHECKS_PER_SECOND: Final = 10
"""The rate of health checks for clients that arrive during a pause. It is low because the size of
their crowd is not known before the next notice."""
_CLOSED: Final = Error(ErrorKind.UNAVAILABLE, b"the connection is closed")
_Refuse = Callable[[Session, StoredDatabase, bytes, Callable[[], str]], Deferred[None]]
_logger = Logger()


def _check_size(*credentials: bytes) -> None:
    if sum(map(len, credentials)) > MAX_CREDENTIALS:
        text = b"the token and the names of a login may have at most %d bytes" % MAX_CREDENTIALS
        raise CommandError(text, ErrorKind.UNAUTHORIZED)


def _providers(database: StoredDatabase) -> Sequence[Provider]:
    rules = rules_of(database)
    return () if rules is None else rules.providers


@dataclass(eq=False)
class Logins:
    """The operations that authenticate a session.

    :param info: has the credentials of the admin.
    :param throttle: remembers the failed logins of each address.
    :param validated: the names of the databases with validators; the empty name stands for all.
    """

    catalogue: Catalogue
    info: NodeInfo
    secrets: ScryptSecrets
    signing_keys: SigningKeys
    provider_keys: openid.ProviderKeys
    revoker: AccessRevoker
    throttle: LoginThrottle
    validated: Set[bytes]
    presence: Presence
    visitors: Visitors
    idempotency: IdempotencyTable
    journal: Journal
    node_state: NodeState
    scheduler: Scheduler
    batches: Batches
    limits: Limits
    counters: Counters
    _full_queue_log: LogThrottle = field(default_factory=LogThrottle)
    _cause_log: causes.CauseLog = field(default_factory=causes.CauseLog)
    _signatures: SignatureCache = field(default_factory=SignatureCache)
    _waits: dict[Session, Deferred[Any]] = field(default_factory=dict)

    @operation(Needs.NOTHING, waits=True, reads=False)
    def auth(self, session: Session, user: bytes, password: bytes) -> Deferred[Authenticated]:
        """Log in as the admin. After a wrong password, the session keeps its current rights."""
        _check_size(user, password)
        return self._throttled(session, self._auth, (b"auth", user, password))

    @operation(Needs.NOTHING, waits=True, sets_index=True)
    def use_db(self, session: Session, name: bytes, second: bytes, third: bytes) -> Deferred[None]:
        """Select a database with its token or as one of its users; an admin can also use the admin
        password. A refused change of the database or of the user leaves no database selected."""
        user, token = (second, third) if third else (b"", second)
        attempt = maybeDeferred(self._use_db, session, name, second, third)
        return attempt.addErrback(self._refused, session, name, user, token)

    def _refused(
        self, reason: Failure, session: Session, name: bytes, user: bytes, token: bytes
    ) -> Failure:
        """Keep the commands after a refused login from running in the previous database, or with
        the rights of the previous user."""
        database = session.identity.database
        if database is not None:
            is_same = database.name == name and self._is_current_user(session, user, token)
            if not is_same:
                self.revoker.leave_database(session)
        return reason

    def _is_current_user(self, session: Session, user: bytes, token: bytes) -> bool:
        """Whether refused credentials were meant for the user that is logged in."""
        principal = session.identity.principal
        if principal.expires is None:
            is_admin = principal.admin and user == self.info.user
            return is_admin or user == (principal.user or b"")
        # A signed token that names no other user is a failed renewal.
        _, claims = unverified(token) or ({}, {})
        return user == SIGNED and claims.get("sub") in (None, principal.name)

    def _use_db(self, session: Session, name: bytes, second: bytes, third: bytes) -> Deferred[None]:
        if not name or not second:
            raise CommandError(INCOMPLETE_USE_DB)
        _check_size(name, second, third)
        is_there = session.identity.admin and name in self.catalogue.by_name
        if self.node_state.is_starting and not is_there:
            if session.encoding is FRAMES and not session.identity.admin:
                # This node has not caught up yet, so the login must be retried. NunDB's browser
                # clients retry a login only after reconnecting, so close the connection.
                session.status.end()
                session.status.set_reason(NOT_CAUGHT_UP.message)
                self.scheduler.enqueue(session)
            raise CommandError(self.node_state.stale_error)
        if second == SIGNED and third.partition(b" ")[0] and name != self.catalogue.admin.name:
            # A signature cannot be guessed, so check a signed token at once. The delay after failed
            # logins applies only if the signature turns out to be wrong.
            return self._use(session, name, second, third)
        return self._throttled(session, self._use, (b"use-db", name, second, third))

    @operation(Needs.NOTHING, waits=True, sets_index=True)
    def login(self, session: Session, given: Credentials) -> Deferred[LoggedIn]:
        """Log in to a database, and select it. The credentials may be the database's token, a
        user's token, a signed token, the admin password, or none for an anonymous visitor. The
        login also stores the session's name, which identifies its ephemeral keys and retried
        writes."""
        is_signed = given.token.startswith(b"ey") and given.token.count(b".") == 2
        user = given.user or (SIGNED if is_signed else b"")
        attempt = maybeDeferred(self._login, session, given, user)
        return attempt.addErrback(self._refused, session, given.database, user, given.token)

    def _login(self, session: Session, given: Credentials, user: bytes) -> Deferred[LoggedIn]:
        token = given.token
        _check_size(given.database, user, token, given.session)
        if session.identity.admin and not self._is_password(token):
            # A session never loses admin status, so this login would give the user admin rights.
            raise CommandError(ADMINS_CONNECTION, ErrorKind.FORBIDDEN)

        def logged_in(new_token: str | None) -> LoggedIn:
            database = selected(session)
            principal = session.identity.principal
            self.presence.name(session, given.session)
            rights = b"rules" if principal.is_visitor else session.identity.policy.text
            name = session.identity.idempotency_name(session.identity.name)
            saved = None if name is None else self.idempotency.find(database, name)
            if given.can_pause and session.identity.login_index is None:
                self._pause_new_client(session, database)
            session.identity.note_login(self.journal.visible, given.can_pause)
            has_validators = b"" in self.validated or database.name in self.validated
            return LoggedIn(
                resumed=saved is not None,
                time=int(self.revoker.clock.wall() * 1000.0),
                message_limit=self.limits.max_message_bytes,
                user=principal.name,
                rights="rwix *" if rights is None else rights.decode("utf-8", "replace"),
                outbox=True,
                late_retries=True,
                retry_token=self.idempotency.retry_token(database, self.journal.visible),
                roles=[role.decode() for role in principal.roles] if principal.is_visitor else None,
                token=new_token,
                node=self.info.public_id,
                single_writes=has_validators,
            )

        if given.visitor is not None:
            impersonate = partial(self._impersonate, given.visitor)
            sent = (b"impersonate", given.database, user, token)
            return self._throttled(session, impersonate, sent).addCallback(logged_in)
        if not user and (not token or user_ids.anonymous_secret(token)):
            self.node_state.require_started()
            database = named(self.catalogue, given.database)
            admit = self.visitors.admit_anonymous
            return succeed(logged_in(admit(session, database, token, given.may_be_new)))
        refuse = self._refuse_foreign if given.is_optional else self._refuse_forged
        if user == SIGNED and (signing_in := self._sign_in(session, given.database, token, refuse)):
            return signing_in.addCallback(logged_in)
        if given.is_optional:
            self.node_state.require_started()
            database = named(self.catalogue, given.database)
            return self._use_signed(session, database, token, refuse).addCallback(logged_in)
        if user and hmac.compare_digest(user, self.info.user):
            sent = (b"use-db", given.database, user, token)
            return self._throttled(session, self._use_as_admin, sent).addCallback(logged_in)
        names = (user, token) if user else (token, b"")
        return self._use_db(session, given.database, *names).addCallback(logged_in)

    def _pause_new_client(self, session: Session, database: StoredDatabase) -> None:
        """Tell a new client to wait for the end of an outage. Otherwise its watches would be
        refused, and a crowd would keep reconnecting."""
        refuses_watches = self.node_state.commits_stalled or self.node_state.is_cut_off
        if self.node_state.clients_paused and refuses_watches:
            check_seconds = 1 + len(database.sessions) // NEW_CLIENT_CHECKS_PER_SECOND
            self.batches.send_notice(session, Paused(check_seconds))

    def cancel_wait(self, session: Session) -> None:
        """Drop the login of a closed session, if it is delayed after failed logins or waits for an
        OpenID provider's keys.

        The check of a token's hash is not cancelled, because a wrong guess must be counted.
        """
        if (wait := self._waits.get(session)) is not None:
            wait.cancel()

    def _while_open(self, session: Session, wait: Deferred[Any]) -> Deferred[Any]:
        """Make a login's Deferred fail as soon as its session is closed. Closed sessions count
        towards no limit, so their pending logins could otherwise accumulate without bound."""

        def ended(result: Any) -> Any:
            self._waits.pop(session, None)
            if isinstance(result, Failure) and result.check(CancelledError):
                return Failure(CommandError(_CLOSED))
            return result

        self._waits[session] = wait
        wait.addBoth(ended)
        if session.status.closed:
            wait.cancel()
        return wait

    def _throttled(self, session: Session, login: Callable[..., Any], sent: Login) -> Deferred[Any]:
        """Try a login at once, or later if too many logins from its address have failed."""

        def remember(result: Any) -> Any:
            if result is None or (isinstance(result, Authenticated) and result.was_right):
                self.throttle.passed(session.identity.peer, sent)
            else:
                self.throttle.forget(session.identity.peer, sent)
            return result

        def attempt(_: None) -> Deferred[Any]:
            if wait is None:
                raise CommandError(TOO_MANY_FAILURES, ErrorKind.RATE_LIMITED, limit=ALREADY_LOGGED)
            if wait:
                self.batches.commit()
            return maybeDeferred(login, session, *sent[1:]).addBoth(remember)

        wait = self.throttle.wait(session.identity.peer, sent)
        if wait == 0.0:
            return attempt(None)
        self.counters.delayed_logins += 1
        seconds = REFUSAL_SECONDS if wait is None else wait
        turn: Deferred[None] = deferLater(self.scheduler.clock, seconds)
        return self._while_open(session, turn).addCallback(attempt)

    def _use_as_admin(
        self, session: Session, name: bytes, user: bytes, password: bytes
    ) -> Deferred[None]:
        """Log in with the admin's user name. If the password is not the admin's, try it as the
        token of a database user with the same name."""
        is_starting = self.node_state.is_starting
        if not self._is_password(password):
            # The right password is accepted at once, so even a slow response tells an attacker that
            # this guess was wrong. Count the failure now, because the token check below may be
            # refused.
            self._count_failure(session)
            if is_starting:
                raise CommandError(self.node_state.stale_error)
            if named(self.catalogue, name).user_token(user) is None:
                raise CommandError(INVALID_TOKEN)
            return self._use(session, name, user, password)
        if is_starting and name not in self.catalogue.by_name:
            raise CommandError(self.node_state.stale_error)
        database = named(self.catalogue, name)
        self.revoker.make_admin(session)
        self.revoker.select(session, database, Principal())
        return succeed(None)

    def _impersonate(
        self, visitor: Visitor, session: Session, name: bytes, user: bytes, password: bytes
    ) -> None:
        """Check the admin's credentials, and give the session only the rights of a visitor."""
        right_user = hmac.compare_digest(user, self.info.user)
        right_password = self._is_password(password)
        if not (right_user and right_password):
            self._count_failure(session)
            raise CommandError(b"only the admin may act as a visitor", ErrorKind.UNAUTHORIZED)
        self.node_state.require_started()
        self.revoker.require_slot(session, is_admin=True)
        self.visitors.impersonate(session, named(self.catalogue, name), visitor)
        _logger.info(
            "the admin at {peer} acts as the visitor {user!r} of {database}",
            peer=session.identity.peer,
            user=visitor.user,
            database=name.decode(),
        )

    def _auth(self, session: Session, user: bytes, password: bytes) -> Authenticated:
        right_user = hmac.compare_digest(user, self.info.user)
        right_password = self._is_password(password)
        if right_user and right_password:
            self.revoker.make_admin(session)
        else:
            self._count_failure(session)
        return Authenticated(right_user and right_password, session.identity.admin)

    def _is_password(self, given: bytes) -> bool:
        """Whether a text is the admin password. Some clients send spaces around it; these are
        ignored unless the password has them."""
        password = self.info.password
        exactly = hmac.compare_digest(given, password)
        return hmac.compare_digest(given.strip(b" "), password) or exactly

    def _use(self, session: Session, name: bytes, second: bytes, third: bytes) -> Deferred[None]:
        database = named(self.catalogue, name)
        # $admin has no users. Its token is the password, which may contain spaces.
        is_admins = database is self.catalogue.admin
        password = second + b" " + third if third else second
        if (is_admins or session.identity.admin) and self._is_password(password):
            self.revoker.select(session, database, Principal())
            return succeed(None)
        if is_admins:
            self._count_failure(session)
            raise CommandError(INVALID_TOKEN)
        third = third.partition(b" ")[0]
        if second == SIGNED and third:
            return self._use_signed(session, database, third, self._refuse_forged)
        user, token = (second, third) if third else (None, second)
        stored = database.user_token(user)
        # Check an unknown user against a dummy hash, so that timing does not reveal who exists.
        checked = self.secrets.verify(
            token,
            self.secrets.hash_of_no_token if stored is None else stored,
            address_of(session.identity.peer),
            self.throttle.failures(session.identity.peer),
        )

        def select(right: bool) -> None:
            refuse_if_dropped(self.catalogue, database)
            if not right or stored is None or database.user_token(user) != stored:
                self._count_failure(session)
                cause = "" if user else causes.of_plain_token(token, _providers(database))
                raise self._refusal(session, database, cause)
            self.revoker.select(session, database, Principal(user))

        return checked.addCallbacks(select, self._unchecked)

    def _use_signed(
        self, session: Session, database: StoredDatabase, token: bytes, refuse: _Refuse
    ) -> Deferred[None]:
        stored_keys = database.value(SIGNING_KEYS)

        def cause() -> str:
            return causes.of_signed_token(token, _providers(database), stored_keys is not None)

        if stored_keys is None:
            return refuse(session, database, token, cause)

        def select(keys: Keys | None) -> Deferred[None] | None:
            refuse_if_dropped(self.catalogue, database)
            if keys is None or database.value(SIGNING_KEYS) != stored_keys:
                # This node cannot decrypt the signing keys, or they have just changed. That is not
                # the client's fault, so it is not counted as a failed login.
                raise self._refusal(session, database, causes.UNREADABLE_KEYS)
            rules = rules_of(database)
            try:
                claims = check(
                    token,
                    keys,
                    database.name,
                    now=self.revoker.clock.wall(),
                    has_visitors=rules is not None,
                    cache=self._signatures,
                )
            except CommandError as error:
                raise self._wrong_claims(session, database, error) from None
            if claims is None:
                return refuse(session, database, token, cause)
            if rules is not None and claims.permissions is None:
                user = user_ids.user_id(SIGNED_USER, claims.subject.decode())
                self.visitors.admit_signed_in(
                    session, database, rules, user, claims.roles, claims.expires, claims.payload
                )
                return None
            if claims.permissions is None and database.has_had_visitors:
                raise CommandError(NO_MORE_VISITORS)
            principal = Principal(claims.subject, False, claims.permissions, claims.expires)
            self.revoker.select(session, database, principal)
            return None

        return self.signing_keys.keys(stored_keys, database.name).addCallback(select)

    def _sign_in(
        self, session: Session, name: bytes, text: bytes, refuse: _Refuse
    ) -> Deferred[None] | None:
        """Log in with an OpenID token; return None if its issuer is not a provider in the rules.

        Only the ``login`` operation calls this; the classic ``use-db`` accepts no OpenID tokens.
        """
        database = self.catalogue.by_name.get(name)
        if database is None or self.node_state.is_starting:
            return None
        rules = rules_of(database)
        if rules is None or (unresolved := openid.token_of(text, rules.providers)) is None:
            return None
        token = self.provider_keys.resolve(unresolved, name)

        def select(keys: list[Key]) -> Deferred[None] | None:
            refuse_if_dropped(self.catalogue, database)
            current = rules_of(database)
            if current is None or current.digest != rules.digest:
                raise CommandError(RULES_CHANGED)
            try:
                found = openid.verify(
                    token, keys, self.revoker.clock.wall(), cache=self._signatures
                )
            except CommandError as error:
                raise self._wrong_claims(session, database, error) from None
            if found is None:
                cause = partial(causes.of_provider_token, token, keys)
                return refuse(session, database, text, cause)
            user = user_ids.user_id(token.source, found.subject)
            self.visitors.admit_signed_in(
                session, database, rules, user, found.roles, found.expires, found.payload
            )
            return None

        keys = self.provider_keys.keys_for(token)
        if not keys.called:
            keys = self.scheduler.in_turn(session, self._while_open(session, keys))
        return keys.addCallback(select)

    def _refuse_forged(
        self, session: Session, database: StoredDatabase, token: bytes, cause: Callable[[], str]
    ) -> Deferred[None]:
        """Refuse a signed token with a wrong signature, throttled like any other wrong token.

        :param cause: returns the reason, for the admin. It is called only after any delay for
            failed logins has passed.
        """

        def refuse(*_: object) -> NoReturn:
            self._count_failure(session)
            raise self._refusal(session, database, cause())

        return self._throttled(session, refuse, (SIGNED, token))

    def _refuse_foreign(
        self, session: Session, database: StoredDatabase, token: bytes, cause: Callable[[], str]
    ) -> NoReturn:
        """Refuse a signed token without counting a failed login. A webhook's sender may use its
        own tokens, which the route verifies, and must not be delayed for them."""
        raise CommandError(structs.replace(INVALID_TOKEN, cause=cause().encode()))

    def _refusal(self, session: Session, database: StoredDatabase, cause: str) -> CommandError:
        """Return the error for an invalid token. Only the admin and the log learn the cause."""
        if cause:
            self._cause_log.tell(
                database.name, session.identity.peer, cause, self.scheduler.seconds()
            )
        return CommandError(structs.replace(INVALID_TOKEN, cause=cause.encode()))

    def _wrong_claims(
        self, session: Session, database: StoredDatabase, why: CommandError
    ) -> CommandError:
        """Return the error for a token whose signature is valid but whose claims are not. Such a
        token is genuine, so the error tells the client the cause."""
        self._cause_log.tell(
            database.name, session.identity.peer, why.error.text, self.scheduler.seconds()
        )
        return CommandError(why.message, ErrorKind.UNAUTHORIZED)

    def _count_failure(self, session: Session) -> None:
        self.counters.failed_logins += 1
        _logger.info("wrong credentials from {peer}", peer=session.identity.peer)
        if self.throttle.failed(session.identity.peer):
            _logger.warn(
                "{count} logins in a row failed from the address of {peer}: further ones are"
                " delayed, longer with each failure; if these are your own clients, give them the"
                " right token",
                count=self.limits.failed_logins,
                peer=session.identity.peer,
            )

    def _unchecked(self, reason: Failure) -> Failure:
        """Count a login that was refused because too many tokens are waiting to be hashed; warn at
        most once a minute."""
        reason.trap(CommandError)
        self.counters.refused_logins += 1
        if self._full_queue_log.add(self.scheduler.seconds()):
            _logger.warn(
                "logins are refused because too many tokens wait to be checked ({count} since the"
                " start): many clients log in for the first time, or tokens are being guessed; see"
                " the addresses of wrong credentials in the server log. This limit is fixed",
                count=self.counters.refused_logins,
            )
        return reason
