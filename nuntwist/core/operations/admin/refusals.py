"""Keeps the latest refused requests of this process's clients, for the ``refusals`` operation.

A refusal is recorded when it is sent. So the node to which the client is connected records it, with
the client's address, even if the primary made the decision. Values and tokens are never recorded.

A limit that refuses a visitor is also written to the server log, with its setting.
"""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec import structs
from twisted.logger import Logger

from nuntwist.base.clock import IClock
from nuntwist.base.log_throttle import LogThrottle
from nuntwist.base.recent import Recent
from nuntwist.core.operations.common import shown, standing_of
from nuntwist.core.operations.refused import PLUGIN_FAILED, REFUSED
from nuntwist.core.pipeline.registry import PLUGIN_OPERATION
from nuntwist.core.protocol.calls.call import Call, Needs, operation
from nuntwist.core.protocol.calls.requests import Credentials, Write
from nuntwist.core.protocol.calls.results import Refusal, RefusalList
from nuntwist.core.sessions.session import Session
from nuntwist.errors import ALREADY_LOGGED, CommandError, Error, ErrorKind
from nuntwist.model.access.policy import Action
from nuntwist.model.access.tokens.login_throttle import address_of
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import SIGNED
from nuntwist.model.queries.query import IndexQuery

MAX_REFUSALS: Final = 100
"""The number of distinct refusals that are kept."""
MAX_REASON: Final = 500
MAX_ROLES: Final = 10
_LIMIT_KINDS: Final = (ErrorKind.RATE_LIMITED, ErrorKind.TOO_LARGE)
_KINDS: Final = (ErrorKind.UNAUTHORIZED, ErrorKind.FORBIDDEN, *_LIMIT_KINDS)
"""The kinds of error that are recorded as refusals. Errors from access rules, logins, plugins and
function calls are recorded whatever their kind."""
_REQUESTS: Final = {
    "use_db": "login",
    "query": "get",
    "get_json": "get",
    "watch_json": "watch",
    "watch_call": "watch",
    "remove_matching": "remove",
    "link_frame": "link",
}
"""Maps the internal names of operations to the names that clients use."""
_ON_KEYS: Final = (
    "get",
    "get_json",
    "lifetime",
    "keys",
    "watch",
    "publish",
    "remove_matching",
    "call",
    "read_call",
    "watch_call",
    "upload",
    "file_url",
)
"""The operations whose first argument is safe to record, because it is a key, a pattern or a
function name. The first argument of any other operation may be a secret."""
_logger = Logger()


@dataclass(eq=False)
class Refusals:
    """Stores the most recent client requests that were refused, so that the admin can list them."""

    catalogue: Catalogue
    clock: IClock
    # The count and the latest time of each refusal, with the most recent refusal last.
    _latest: dict[Refusal, tuple[int, float]] = field(default_factory=lambda: Recent(MAX_REFUSALS))
    _throttle: LogThrottle = field(default_factory=LogThrottle)

    @operation(Needs.ADMIN, reads=False)
    def refusals(self, session: Session) -> RefusalList:
        """Return the latest refusals in all databases, newest first."""
        latest = reversed(self._latest.items())
        return RefusalList(
            [structs.replace(refusal, count=n, time=at) for refusal, (n, at) in latest]
        )

    def record(self, session: Session, call: Call, error: Error) -> None:
        """Record an error that is sent to a client, if it means that the request was refused, as by
        a missing right or a limit."""
        is_login = call.operation in ("login", "use_db")
        is_refusal = is_login or error.details is not None or error.kind in _KINDS
        is_refusal |= call.operation == "call"
        by_plugin = error.code in (REFUSED, PLUGIN_FAILED)
        # Plugins refuse the admin too. The cause is never sent to a client, so even the admin finds
        # it only here.
        is_always_listed = by_plugin or error.cause
        if not is_always_listed and (not is_refusal or error.retry or session.identity.admin):
            return
        principal = session.identity.principal
        details = error.details or {}
        request, key = _asked(session, call, error)
        database = None if session.identity.database is None else session.identity.database.name
        user = principal.user
        standing = standing_of(session)
        reason = error.message
        roles = principal.roles[:MAX_ROLES]
        if is_login:
            database, user, remark = self._login(call)
            standing = "nobody"
            roles = ()
            reason = reason + remark
        if error.cause:
            reason += b" (%b)" % error.cause
        template = details.get("template")
        action = details.get("action")
        refusal = Refusal(
            address=address_of(session.identity.peer),
            database=None if database is None else shown(database),
            standing=standing,
            user=None if user is None else shown(user),
            roles=tuple(map(shown, roles)),
            request=request,
            key=None if key is None else shown(key),
            kind=error.kind.value,
            reason=shown(reason, MAX_REASON),
            template=None if template is None else str(template),
            action=None if action is None else str(action),
            by_plugin=by_plugin,
        )
        count, _ = self._latest.get(refusal, (0, 0.0))
        self._latest[refusal] = count + 1, self.clock.wall()
        if error.kind in _LIMIT_KINDS and (is_login or principal.is_visitor):
            self._log_limit(refusal, error)

    def _log_limit(self, refusal: Refusal, error: Error) -> None:
        """Warn of each limit at most once a minute, unless the application itself has refused."""
        if error.limit == ALREADY_LOGGED or error.code == REFUSED:
            return
        remedy = "this limit is fixed"
        reason: Hashable = refusal.request
        if error.limit:
            place = "" if error.limit.startswith("NUN_") else " in the rules"
            remedy = f"if they are ordinary users, raise {error.limit}{place}"
            # Clients cannot invent any of these, so the number of messages is bounded.
            reason = error.limit, refusal.database, refusal.template
        if count := self._throttle.add(self.clock.seconds(), reason):
            _logger.warn(
                "visitors of the database {name!r} are refused at a limit: {why!r}; {remedy}."
                " Refusals: {count}, the last one from {address}",
                name=refusal.database,
                # The cause is left out, because it may name a key that contains a secret.
                why=shown(error.message, MAX_REASON),
                remedy=remedy,
                count=count,
                address=refusal.address,
            )

    def _login(self, call: Call) -> tuple[bytes | None, bytes | None, bytes]:
        """Return the database and the user of a failed login, and a hint to append to its error.

        The user is reported only if it exists, because the name may really be a misplaced token.
        """
        match call.arguments:
            case (Credentials(database=name, user=user, token=token),):
                pass
            case (bytes(name), bytes(second), third):
                user, token = (second, third) if third else (b"", second)
            case _:
                return None, None, b""
        database = self.catalogue.by_name.get(name)
        if database is None and token in self.catalogue.by_name:
            return token, None, b" (the database and the token seem to be swapped)"
        if database is None or user in (b"", SIGNED):
            return name, None, b""
        if database.user_token(user) is None:
            return name, None, b" (the database has no user of that name)"
        return name, user, b""


def _asked(session: Session, call: Call, error: Error) -> tuple[str, bytes | None]:
    """Return the request name to display for a call, and the call's key or pattern if it has
    one."""
    request = _REQUESTS.get(call.operation, call.operation.replace("_", "-"))
    first = call.subject(error.index)
    _, is_of_plugin, command = call.operation.partition(PLUGIN_OPERATION)
    match first:
        case bytes() if is_of_plugin:
            return command, first
        case Write():
            return first.kind, first.key
        case IndexQuery():
            return request, first.pattern
        case list() if first:
            return request, _refused_pattern(session, first)
        case bytes() if call.operation in _ON_KEYS:
            return request, first
    return request, None


def _refused_pattern(session: Session, patterns: Sequence[bytes]) -> bytes:
    """Return the first pattern of a refused watch that the session may not list. If it may list
    them all, return the first pattern."""
    policy = session.identity.policy
    for pattern in patterns:
        try:
            policy.check(Action.LIST, pattern)
        except CommandError:
            return pattern
    return patterns[0]
