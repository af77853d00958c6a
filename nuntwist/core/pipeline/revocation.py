"""Revokes the access of sessions when users, tokens or permissions change, or when a signed token
expires. The rights themselves are decided in :mod:`nuntwist.model.access.policy`.

A change of rights applies to existing sessions at once, on each node as it applies the log entry. A
session whose permissions shrink loses the subscriptions that are no longer allowed, and is sent
``unwatched KEY`` for each. A session whose user was dropped or signed out is closed. Signing out is
a separate write, to a key that begins with ``$$signed_out_``, because changing a token does not by
itself disconnect the sessions that used the old one.

Whether a key may be read is decided once for all sessions of a user. A session whose signed token
contains a permission list is not affected by the permissions of its user.

A signed token belongs to a session and a database. It stays when the session selects another
database and still watches keys of this one. Some time before it expires the client is sent
``token-expiring SECONDS``. It can then send ``use-db DB jwt TOKEN`` with a new token; it loses only
the subscriptions that the new token does not allow. Otherwise, when the token expires, the
subscriptions end, the database is deselected, and the client is sent ``token-expired DB``. A
request over HTTP gets no such messages. Expiry follows the wall clock, as the times in the token
do. That clock may jump, so it is checked at least once a minute.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, partial
from itertools import filterfalse
from typing import Final

from msgspec import structs
from twisted.logger import Logger

from nuntwist.base.clock import IClock
from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import LogEntry
from nuntwist.base.metrics import Counters
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.pipeline.arbitration import Arbitration
from nuntwist.core.pipeline.batches import Batches
from nuntwist.core.pipeline.state_machine import EntryListeners
from nuntwist.core.protocol.calls.results import RightsChanged, TokenExpired, TokenExpiring
from nuntwist.core.protocol.classic.encoding import MARKED
from nuntwist.core.scheduling.overload import should_postpone_renewals
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.core.sessions.identity import SignedToken
from nuntwist.core.sessions.lifecycle import SessionManager
from nuntwist.core.sessions.session import NODE_FULL, Session
from nuntwist.core.sessions.subscriptions import Subscriptions
from nuntwist.core.sessions.watch_set import ReadScope
from nuntwist.errors import ALREADY_LOGGED, CommandError, Error, ErrorKind
from nuntwist.model.access.policy import Action, Principal, policy_of
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import (
    ALL_USERS,
    HAD_RULES_KEY,
    PERMISSION_PREFIX,
    RULES_KEY,
    SIGNED,
    SIGNED_OUT_PREFIX,
    USER_PREFIX,
    StoredDatabase,
)

CHECK_SECONDS: Final = 60.0
_OF_RULES: Final = (RULES_KEY, HAD_RULES_KEY)
OTHER_USER: Final = Error(ErrorKind.UNAUTHORIZED, b"a session belongs to its user: connect again")
NO_SLOT: Final = Error(
    ErrorKind.RATE_LIMITED,
    NODE_FULL,
    details={"reason": "node_full", "retry_after_ms": 1000},
    limit=ALREADY_LOGGED,
)
LEAST_RENEWAL_SECONDS: Final = 80.0
"""With this time for its renewal, a session outlasts a minute's outage of the token's issuer."""
RENEWAL_SPREAD_SECONDS: Final = 30.0
"""The renewals of a crowd that came together are spread over at least this time."""
LAST_WARNING_SECONDS: Final = 30.0
"""An overloaded node postpones a warning, but leaves the client this time for its renewal."""
OVERDUE_WARNING_SECONDS: Final = 1.0
"""A warning that is already due at the login waits this long, so that the watches begin first."""


def renewal_seconds(lifetime: float, jitter: float) -> float:
    """Return how long before its token expires a JSON session is asked to renew it.

    That is never in the first half of the lifetime, during which accounts.js reuses a token.

    :param lifetime: of the token, in seconds.
    :param jitter: a random number from 0 to 1.
    """
    least = max(LEAST_RENEWAL_SECONDS, 0.1 * lifetime)
    most = max(LEAST_RENEWAL_SECONDS + RENEWAL_SPREAD_SECONDS, 0.25 * lifetime)
    least = min(least, 0.4 * lifetime)
    most = min(most, 0.5 * lifetime)
    return least + jitter * (most - least)


@dataclass(eq=False)
class AccessRevoker:
    """Grants sessions access to databases, and revokes what is no longer allowed."""

    _catalogue: Catalogue
    _entry_listeners: EntryListeners
    _batches: Batches
    _node_state: NodeState
    _session_manager: SessionManager
    _subscriptions: Subscriptions
    _arbitration: Arbitration
    _limits: Limits
    _counters: Counters
    clock: IClock
    _random_bytes: Callable[[int], bytes]
    _scheduler: Scheduler

    _logger = Logger()

    def __post_init__(self) -> None:
        for prefix in (PERMISSION_PREFIX, USER_PREFIX, SIGNED_OUT_PREFIX, *_OF_RULES):
            self._entry_listeners.of_keys.append((prefix, self._apply_change))

    def select(
        self,
        session: Session,
        database: StoredDatabase,
        principal: Principal,
        issued: float | None = None,
    ) -> None:
        """Select a database for a session that has authenticated; an admin stays an admin.

        :param issued: when its signed token was issued, in seconds since 1970, if that is known.
        :raise CommandError: if a session that is logged in tries to change its user or its
            database, and is or would become a visitor. The session is then closed.
        """
        self.require_slot(session, is_admin=False)
        before = session.identity.principal
        if session.identity.database is not None and (before.is_visitor or principal.is_visitor):
            is_same = before.user == principal.user and before.is_visitor == principal.is_visitor
            if not is_same or session.identity.database is not database:
                session.status.leave(is_clean=True)
                self._session_manager.revoke(session)
                raise CommandError(OTHER_USER)
        self._batches.commit()
        # Hold the response until clients may see the log entry that created the database. The
        # database's id is the log index of that entry.
        session.output.depend_on(database.number)
        database.selected_at = self.clock.wall()
        if session.status.closed:
            return
        self._subscriptions.finish_end(session)
        was_signed = database in session.identity.tokens
        self._session_manager.select(
            session, database, structs.replace(principal, admin=session.identity.admin)
        )
        session.identity.drop_token(database)
        if principal.expires is not None:
            # After a renewal only the remaining time counts. Otherwise a client that sends an old
            # token again would be warned again at once, in a loop.
            self._set_token(session, database, principal.expires, None if was_signed else issued)
        if session.speaks_json:
            self._update_read_scope(session)
            # End all watches if the login has changed the session's roles or made it a visitor,
            # because it may now read different keys. This also discards the changes that are still
            # queued for watches that have already ended, as after an expired token.
            may_differ = (
                principal.roles != before.roles
                or (principal.claims != before.claims and session.watches.results)
                or principal.is_guest != before.is_guest
                or (principal.is_visitor and not before.is_visitor)
            )
            if may_differ and (ended := self._subscriptions.end_all(session)):
                self._batches.send_notice(session, RightsChanged(ended))
        elif principal.expires is not None or was_signed:
            self._recheck_session(database, session)
        self._arbitration.review(session, database)

    def leave_database(self, session: Session) -> None:
        """Deselect a session's database, unless it is a visitor, who can never select another."""
        if not (session.status.closed or session.identity.principal.is_visitor):
            self._batches.commit()
            self._session_manager.deselect(session)

    def require_slot(self, session: Session, *, is_admin: bool) -> None:
        """Check that the connection limit has room for a login.

        :raise CommandError: if the node is full. The session is then closed.
        """
        if session.slot is not None and not session.slot.admit_login(is_admin=is_admin):
            session.status.end(NODE_FULL)
            self._scheduler.enqueue(session)
            raise CommandError(NO_SLOT)

    def make_admin(self, session: Session) -> None:
        """Give a session admin rights, after it has presented the admin's credentials."""
        self.require_slot(session, is_admin=True)
        self._subscriptions.finish_end(session)
        session.identity.authenticate(structs.replace(session.identity.principal, admin=True))
        self._session_manager.assign_cpu_account(session)
        for database, principal in session.watches.watched_as.items():
            session.watches.watch_as(database, structs.replace(principal, admin=True))
        if session.identity.database is not None:
            self._arbitration.review(session, session.identity.database)
            self._update_read_scope(session)

    # -- changed rights ----------------------------------------------------------------------

    def _update_read_scope(self, session: Session) -> None:
        """Recompute which keys a session of the JSON dialect may be sent, and end all its watches
        if that has changed. With more rights the client's view would lack keys; with fewer it would
        keep keys that it may no longer read."""
        before = session.watches.read_scope
        database = session.identity.database
        if not session.speaks_json or database is None:
            return
        policy = session.identity.policy
        rights = b"*" if policy.text is None else policy.text
        fingerprint = b"%d %d %b" % (database.number, policy.admin, rights)
        if fingerprint == before.fingerprint:
            if database in session.watches.watching:
                session.watches.watch_as(database, session.identity.principal)
            return
        for watched, patterns in tuple(session.watches.watching.items()):
            self._counters.watches_taken += len(patterns)
            self._batches.send_notice(session, RightsChanged(sorted(patterns)))
            self._subscriptions.unsubscribe_all(session, watched)
        session.watches.set_scope(ReadScope(before.notify, fingerprint, policy))

    def _apply_change(self, database: StoredDatabase, entry: LogEntry) -> None:
        """End the sessions and subscriptions that a change of users, permissions or rules
        forbids."""
        key = entry.key
        if key.startswith(PERMISSION_PREFIX):
            name = key[len(PERMISSION_PREFIX) :]
            self._end_watches(database, None if name == ALL_USERS else name)
            self._arbitration.rights_changed(database)
        elif key in _OF_RULES:
            self._rules_changed(database)
        elif key.startswith(USER_PREFIX) and entry.value is None:
            self._sign_out(database, key[len(USER_PREFIX) :])
        elif key.startswith(SIGNED_OUT_PREFIX) and entry.value is not None:
            self._sign_out(database, key[len(SIGNED_OUT_PREFIX) :] or None)

    def _rules_changed(self, database: StoredDatabase) -> None:
        """After the access rules have changed, notify the visitors that they must log in again,
        because the new rules may give them other roles. Until they do, their calls are refused."""
        rules = rules_of(database)
        for session in self._subscriptions.sessions_of(database) | database.sessions:
            principal = session.watches.watched_as.get(database, session.identity.principal)
            # Once a database has access rules, a signed token without a permission list identifies
            # a visitor, whom the rules restrict. A session that used such a token before there were
            # rules must therefore log in again.
            is_signed = principal.expires is not None and principal.rights is None
            if principal.is_visitor and (rules is None or rules.digest != principal.rules):
                if self._subscriptions.defer_end(session, notice_index=0):
                    continue
                self._batches.send_notice(
                    session, RightsChanged(self._subscriptions.end_all(session))
                )
            elif (
                database.has_had_visitors
                and is_signed
                and not (principal.is_visitor or principal.admin)
            ):
                self._session_manager.revoke(session)

    def recheck_all(self) -> None:
        """Check the rights of all sessions again, after a full sync has replaced the state."""
        for database in self._catalogue.by_id.values():
            # Sessions whose user no longer exists are closed below. Exempt those that need no
            # stored user: sessions with a signed token, and visitors under the access rules.
            signed = [
                client
                for client in database.sessions
                if database in client.identity.tokens or client.identity.principal.is_visitor
            ]
            for user in {
                session.identity.principal.user for session in database.sessions.keys() - signed
            }:
                if user is not None and database.user_token(user) is None:
                    self._sign_out(database, user)
            self._rules_changed(database)
            for session in tuple(database.sessions):
                self._update_read_scope(session)
            for user in self._watching_users(database):
                self._end_watches(database, user)
        self._arbitration.send_again()

    def apply_missed_sign_outs(self, database: StoredDatabase, before: StoredDatabase) -> None:
        """Close the sessions whose sign-out this node has missed, because a full sync skipped it.

        :param before: the database as it was before the full sync.
        """
        users = {session.identity.principal.user for session in database.sessions}
        users |= self._watching_users(database)
        for user in (*users, SIGNED):
            key = SIGNED_OUT_PREFIX + (user or b"")
            value = database.value(key)
            if value is not None and value != before.value(key):
                self._sign_out(database, user)

    def _watching_users(self, database: StoredDatabase) -> set[bytes | None]:
        sessions = self._subscriptions.sessions_of(database)
        return {session.watches.watched_as[database].user for session in sessions}

    def _end_watches(self, database: StoredDatabase, user: bytes | None) -> None:
        """End the subscriptions that a user's permissions no longer allow. If ``user`` is None,
        this applies to the sessions that have logged in with the database's token."""
        listed = [
            client for client in database.sessions if not client.identity.principal.is_visitor
        ]
        for session in [client for client in listed if client.identity.principal.user == user]:
            before = session.watches.read_scope
            watches = session.watches.count
            self._update_read_scope(session)
            if session.watches.read_scope is not before and not watches:
                # Notify the session even if it has no watches: a watch that was refused earlier may
                # be allowed now.
                self._batches.send_notice(session, RightsChanged([]))
        for session in tuple(database.arbiters):
            if session.identity.principal.user == user:
                self._recheck_arbiter(database, session)
        policy = policy_of(Principal(user), database.permissions)
        may_read = cache(partial(policy.allows, Action.READ))
        for session in self._subscriptions.sessions_of(database):
            # The user's stored permissions do not apply to an admin, or to a signed token that
            # contains its own permission list.
            watcher = session.watches.watched_as[database]
            is_affected = watcher.user == user and not watcher.admin and watcher.rights is None
            if is_affected and not session.speaks_json:
                for key in sorted(filterfalse(may_read, session.watches.watching[database])):
                    self._end_watch(database, session, key)

    def _recheck_session(self, database: StoredDatabase, session: Session) -> None:
        """After a session has logged in to a database again, end the subscriptions that its new
        user or permission list does not allow."""
        if session in database.arbiters:
            self._recheck_arbiter(database, session)
        watched = session.watches.watching.get(database, set())
        if watched:
            session.watches.watch_as(database, session.identity.principal)
        for key in tuple(watched):
            if not session.identity.policy.allows(Action.READ, key):
                self._end_watch(database, session, key)

    def _end_watch(self, database: StoredDatabase, session: Session, key: bytes) -> None:
        self._subscriptions.unsubscribe(session, database, key)
        self._counters.watches_taken += 1
        self._batches.send_notice(session, RightsChanged([key]))

    def _recheck_arbiter(self, database: StoredDatabase, session: Session) -> None:
        if not session.identity.policy.allows_any(Action.ARBITRATE):
            self._arbitration.drop(session, database)
            self._logger.warn(
                "the permissions of the arbiter at {peer} were changed: it gets no more conflicts;"
                " give it the permission a again, or connect another arbiter",
                peer=session.identity.peer,
            )

    def _sign_out(self, database: StoredDatabase, user: bytes | None) -> None:
        """Close the sessions of a user, or all with a signed token if ``user`` is SIGNED. Admins
        are exempt."""

        def is_signed_out(session: Session, principal: Principal) -> bool:
            if session.identity.admin:
                return False
            return database in session.identity.tokens if user == SIGNED else principal.user == user

        for session in tuple(database.sessions):
            if is_signed_out(session, session.identity.principal):
                self._counters.signed_out += 1
                self._session_manager.revoke(session)
        for session in self._subscriptions.sessions_of(database):
            # This session watches keys of the database, but has since selected another one. So it
            # stays open, and loses only these watches.
            if is_signed_out(session, session.watches.watched_as[database]):
                for key in tuple(session.watches.watching[database]):
                    self._end_watch(database, session, key)

    # -- signed tokens -----------------------------------------------------------------------

    def _set_token(
        self, session: Session, database: StoredDatabase, expires: float, issued: float | None
    ) -> None:
        """Schedule the expiry of a session's signed token, and the warning before it."""
        signed = SignedToken(expires)
        session.identity.add_token(database, signed)
        if session.encoding is not MARKED:
            signed.warn_at = self._warning_time(session, expires, issued)
        self._wait(session, database, signed)

    def _warning_time(self, session: Session, expires: float, issued: float | None) -> float:
        """Return when to send ``token-expiring``. All times are seconds since 1970."""
        now = self.clock.wall()
        left = expires - now
        if not session.speaks_json:
            return expires - min(self._limits.token_warning, left / 2.0)
        lifetime = left if issued is None else max(left, expires - issued)
        earliest = now + min(OVERDUE_WARNING_SECONDS, left / 2.0)
        return max(earliest, expires - renewal_seconds(lifetime, self._jitter()))

    def _jitter(self) -> float:
        return int.from_bytes(self._random_bytes(2)) / 0xFFFF

    def _wait(self, session: Session, database: StoredDatabase, signed: SignedToken) -> None:
        until = signed.expires if signed.warn_at is None else signed.warn_at
        seconds = min(max(0.0, until - self.clock.wall()), CHECK_SECONDS)
        signed.timer = self.clock.callLater(seconds, self._check, session, database, signed)

    def _check(self, session: Session, database: StoredDatabase, signed: SignedToken) -> None:
        signed.timer = None
        now = self.clock.wall()
        if self._catalogue.by_id.get(database.number) is not database:
            # The database was dropped, so its token is obsolete. The session is still open, because
            # it had neither selected nor watched that database.
            session.identity.drop_token(database)
            return
        if signed.expires <= now:
            self._expire(session, database)
            return
        if signed.warn_at is not None and signed.warn_at <= now:
            self._warn(session, signed, now)
        self._wait(session, database, signed)

    def _warn(self, session: Session, signed: SignedToken, now: float) -> None:
        """Send ``token-expiring``, or postpone it while a crowd waits for this node. In the queue,
        the renewal would hold a connection, time out, and be repeated."""
        left = signed.expires - now
        slack = left - LAST_WARNING_SECONDS
        if should_postpone_renewals(self._scheduler) and session.speaks_json and slack > 1.0:
            # The tokens that expire first are tried again most often.
            signed.warn_at = now + max(1.0, self._jitter() * slack / 2)
            self._scheduler.note_postponed_renewal()
            return
        signed.warn_at = None
        notice = TokenExpiring(math.ceil(left))
        if session.identity.can_pause and session.output.held:
            # The held output may wait for the end of an outage, and so outlast the token.
            self._batches.send_notice_now((session,), notice)
        else:
            self._batches.send_notice(session, notice)

    def _expire(self, session: Session, database: StoredDatabase) -> None:
        self._counters.tokens_expired += 1
        if not self._subscriptions.defer_end(session):
            self._subscriptions.unsubscribe_all(session, database)
        if session.encoding is not MARKED:
            self._batches.send_notice(session, TokenExpired(database.name))
        session.identity.drop_token(database)
        if session.identity.database is database:
            self._session_manager.deselect(session)
        if session.identity.can_pause and session.output.held and self._node_state.commits_stalled:
            # The notice would wait behind a commit that may never come.
            session.abort("token expired")
