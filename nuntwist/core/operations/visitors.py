"""Logs in visitors, whose access is controlled by the database's rules. A visitor is anonymous, or
has a signed token."""

import hmac
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from msgspec import structs

from nuntwist.core.pipeline.revocation import AccessRevoker
from nuntwist.core.protocol.calls.requests import Visitor
from nuntwist.core.sessions.session import Session
from nuntwist.errors import CommandError, Error, ErrorKind
from nuntwist.model.access.policy import Principal
from nuntwist.model.access.rules.definitions import Rules
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.access.rules.rate_limits import TokenBuckets
from nuntwist.model.access.rules.requirements import listed_claims
from nuntwist.model.access.rules.visitor_policy import rule_error
from nuntwist.model.access.tokens import user_ids
from nuntwist.model.access.tokens.login_throttle import address_of
from nuntwist.model.access.tokens.openid import is_guest, roles_of
from nuntwist.model.access.tokens.verifier import issue_time, without_unverified
from nuntwist.model.database import StoredDatabase

NEEDS_TOKEN: Final = Error(
    ErrorKind.UNAUTHORIZED,
    b"this database has no rules for visitors: send its token",
    details={"reason": "no_rules"},
)
NO_MORE_VISITORS: Final = Error(
    ErrorKind.UNAUTHORIZED,
    b"the rules of this database were removed, so a signed token needs `permissions`",
    details={"reason": "no_rules"},
)
NO_USE_DB: Final = Error(ErrorKind.FORBIDDEN, b"visitors have only the JSON dialect and REST")
NO_SUBJECT: Final = Error(ErrorKind.UNAUTHORIZED, b"sub of the token is missing or too long")


def assumed_principal(
    rules: Rules, user: bytes | None, roles: Sequence[bytes], claims: Mapping[str, Any] | None
) -> Principal:
    """Return the principal that a visitor whom the admin describes would have after a login.

    :param roles: the visitor has these in addition to the roles that the claims grant.
    :raise CommandError: if there are roles without a user, or the claims are too long.
    """
    if roles and user is None:
        raise CommandError(b"only a user has roles: name one")
    if claims is not None:
        claims = without_unverified(claims)
    granted_roles = roles_of(user or b"", claims or {}, rules.providers)
    all_roles = {*roles, *map(str.encode, granted_roles)}
    # Drop the roles that the rules never mention, as a real login does.
    known_roles = tuple(sorted(rules.roles & all_roles))
    listed = b"" if claims is None else listed_claims(rules, claims) or b"{}"
    guest = is_guest(user or b"", claims or {}, rules.providers)
    return Principal(user, rules=rules.digest, roles=known_roles, claims=listed, is_guest=guest)


@dataclass(eq=False)
class Visitors:
    """Selects a database for a session that the ``login`` operation has identified as a visitor.

    :param random: returns the given number of cryptographically secure random bytes.
    """

    revoker: AccessRevoker
    buckets: TokenBuckets
    random: Callable[[int], bytes]

    def admit_anonymous(
        self, session: Session, database: StoredDatabase, token: bytes, may_be_new: bool
    ) -> str | None:
        """Log in a visitor with an anonymous token, or without a token.

        :param may_be_new: whether to create an anonymous user for a visitor without a token, if the
            rules allow anonymous users. Otherwise the visitor has no user.
        :return: the token that the client should store; None if the visitor has no user.
        :raise CommandError: if the database has no rules, or the address has created too many
            anonymous users.
        """
        rules = rules_of(database)
        if rules is None:
            raise CommandError(NEEDS_TOKEN)
        if rules.anonymous is None or not (token or may_be_new):
            self.revoker.select(session, database, Principal(rules=rules.digest))
            return None
        secret = user_ids.anonymous_secret(token) or self.random(16).hex().encode()
        expected = user_ids.anonymous_token(secret, user_ids.proof_key(database))
        if not hmac.compare_digest(token, expected):
            address = database.number, address_of(session.identity.peer)
            if lack := self.buckets.spend({("anonymous", address): (rules.anonymous, 1)}):
                reason = f"an address may have {rules.anonymous.text} new anonymous users"
                kind = ErrorKind.RATE_LIMITED
                limit = "[auth] anonymous"
                raise CommandError(
                    rule_error(None, "login", reason, kind, limit, retry_after_ms=lack[1])
                )
        user = user_ids.anonymous_user(secret)
        self.revoker.select(session, database, Principal(user, rules=rules.digest))
        return expected.decode()

    def admit_signed_in(
        self,
        session: Session,
        database: StoredDatabase,
        rules: Rules,
        user: bytes | None,
        roles: Iterable[str],
        expires: float,
        claims: Mapping[str, Any],
    ) -> None:
        """Log in a visitor whose signed token has been verified.

        :param user: the result of :func:`nuntwist.model.access.tokens.user_ids.user_id`.
        :param expires: when the token expires, in seconds since 1970.
        :param claims: all claims of the token.
        :raise CommandError: if there is no user, the session uses NunDB's classic protocol, or the
            token's claims that the rules use are too long.
        """
        if not session.speaks_json:
            raise CommandError(NO_USE_DB)
        if user is None:
            raise CommandError(NO_SUBJECT)
        # The user's roles are sent with every write that is forwarded to the primary, so drop the
        # roles that the rules do not use.
        names = tuple(sorted({role.encode() for role in roles if role.encode() in rules.roles}))
        principal = Principal(
            user,
            expires=expires,
            rules=rules.digest,
            roles=names,
            claims=listed_claims(rules, claims),
            is_guest=is_guest(user, claims, rules.providers),
        )
        self.revoker.select(session, database, principal, issue_time(claims))

    def impersonate(self, session: Session, database: StoredDatabase, visitor: Visitor) -> None:
        """Log in as any visitor. The caller must have checked the admin's credentials.

        :raise CommandError: if the database has no rules, or no such visitor could exist.
        """
        rules = rules_of(database)
        if rules is None:
            raise CommandError(b"this database has no rules, so it has no visitors")
        if visitor.force and not visitor.user:
            raise CommandError(b"`force` needs a user: name one")
        user = visitor.user.encode() if visitor.user else None
        roles = [role.encode() for role in visitor.roles]
        principal = assumed_principal(rules, user, roles, visitor.claims)
        self.revoker.select(session, database, structs.replace(principal, is_forced=visitor.force))
