"""The audit log: logins, the commands of admins, and removals of patterns.

Each entry is an event of the namespace ``nuntwist.audit``, with the fields ``peer``, ``who``,
``database``, ``command``, ``arguments`` and ``outcome``. Logged are:

- ``auth`` and ``use-db``, successful or not;
- commands that only an admin may run, and those on a key that begins with ``$$``, even if they
  are refused;
- changes of the rules, and ``disconnect``;
- each request to remove a pattern, whoever makes it, even if it is refused.

Arguments that the command table marks as secret, and values of keys, are left out. The user name of
a login is logged only if the user exists, because otherwise it may be part of a password. A
secondary logs that it has forwarded a command; the primary logs its outcome.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.base.addresses import hide_credentials
from nuntwist.core.protocol.calls.call import Call, DeclaredOperation, Needs
from nuntwist.core.protocol.calls.results import Authenticated
from nuntwist.core.protocol.classic.commands import BY_WORD, ArgumentKind, ClassicCommand
from nuntwist.core.sessions.session import Session
from nuntwist.errors import SHOWN, CommandError, Error, shorten
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import PERMISSION_PREFIX, SIGNED

NAMESPACE: Final = "nuntwist.audit"
"""The namespace that :mod:`nuntwist.server.logger` filters by."""
HIDDEN: Final = "***"
MAX_LIST: Final = 4_096
"""The maximum number of bytes that the audit log shows of a permission list or a pattern. Other
arguments are truncated at a lower limit."""
_LOGINS: Final = {"auth": "auth", "use_db": "use-db", "login": "use-db"}
"""The login operations, each with the command name under which it is logged."""
_REMOVAL: Final = "remove_matching"
_WITH_ARGUMENT: Final = (_REMOVAL, "retry_job", "discard_job")
_METHODS: Final = ("set_rules", "remove_rules", "disconnect", *_WITH_ARGUMENT)
"""The operations that are audited even though they exist only as JSON methods, and have no command
in the classic text protocol."""


class Audit:
    """Writes the audit log.

    :param operations: the node's operations, by name.
    :param source: becomes the ``log_source`` of the events, which tells the nodes of one process
        apart.
    """

    def __init__(
        self,
        catalogue: Catalogue,
        operations: Mapping[str, DeclaredOperation],
        source: object = None,
    ) -> None:
        self._logger = Logger(namespace=NAMESPACE, source=source)
        self._catalogue = catalogue
        self._operations = operations

    def outcome[Outcome](self, session: Session, call: Call, outcome: Outcome) -> Outcome:
        """Write an audit entry for a call, if it is audited, and return ``outcome`` unchanged. If
        ``outcome`` is a Deferred, the entry is written when it fires."""
        if not is_audited(call, self._operations[call.operation]):
            return outcome
        command = BY_WORD.get(_LOGINS.get(call.operation, call.name).encode())
        if command is None and call.operation not in _METHODS:
            return outcome
        word = call.operation if command is None else command.word
        arguments = "" if command is None else " ".join(self._texts(session, command, call.words))
        if call.operation in _WITH_ARGUMENT and call.arguments:
            arguments = _text(call.arguments[0], MAX_LIST)
        before = _identity(session)

        def log(result: Any) -> Any:
            who, database = _identity(session) if call.operation in _LOGINS else before
            self._logger.info(
                "{peer} ({who}, {database}): {command} {arguments}: {outcome}",
                peer=session.identity.peer,
                who=who,
                database=database,
                command=word,
                arguments=arguments,
                outcome=_said(result),
            )
            return result

        if isinstance(outcome, Deferred):
            outcome.addBoth(log)
        else:
            log(outcome)
        return outcome

    def forwarded(self, session: Session, call: Call) -> None:
        """Log that a call is forwarded to the primary."""
        self.outcome(session, call, "forwarded")

    def _texts(self, session: Session, command: ClassicCommand, words: Sequence[Any]) -> list[str]:
        texts = shown(command, words)
        if command.kind == "set" and words[0].startswith(PERMISSION_PREFIX) and words[-1]:
            # This value is a permission list, which is not secret, so it is logged like
            # set-permissions.
            texts[-1] = _text(words[-1], MAX_LIST)
        if command.word == "use-db" and len(texts) == 3 and not session.identity.admin:
            database = self._catalogue.by_name.get(words[0])
            user = words[1]
            if database is not None and (user == SIGNED or database.user_token(user) is not None):
                texts[1] = _text(user)
        return texts


def is_audited(call: Call, operation: DeclaredOperation) -> bool:
    """Whether a call must be recorded in the audit log."""
    # This runs for each forwarded write, and for an IntFlag ``in`` is faster than ``&``.
    if call.as_admin or Needs.ADMIN in operation.needs or call.operation in _LOGINS:
        return True
    if call.operation == _REMOVAL:
        return True
    return operation.right is not None and call.arguments[0].startswith(b"$$")


def shown(command: ClassicCommand, arguments: Sequence[bytes | int]) -> list[str]:
    """The arguments of a command, with secrets hidden."""
    texts = []
    for number, (argument, value) in enumerate(zip(command.arguments, arguments, strict=True)):
        if value == b"":
            continue
        secret = argument.secret
        if argument.name == "USER_OR_TOKEN":
            # This is a user name only if exactly one word follows. Otherwise it may be a token, or
            # the beginning of a password with spaces.
            token = command.arguments[number + 1]
            secret = token.kind is not ArgumentKind.WORD or not arguments[number + 1]
        if argument.name in ("URLS", "LINK") and isinstance(value, bytes):
            value = hide_credentials(value.decode(errors="replace")).encode()
        longest = MAX_LIST if argument.name == "LIST" else SHOWN
        texts.append(HIDDEN if secret else _text(value, longest))
    return texts


def _text(value: bytes | int, longest: int = SHOWN) -> str:
    if isinstance(value, int):
        return str(value)
    return shorten(value, longest).decode("utf-8", "replace")


def _said(outcome: object) -> str:
    match outcome:
        case Error(message=message) | Failure(value=CommandError(message=message)):
            return f"error {_text(message)}"
        case Failure():
            return "failed"
        case str():
            return outcome
        case Authenticated(was_right=False):
            return "invalid"
    return "ok"


def _identity(session: Session) -> tuple[str, str]:
    """Return the texts that the audit log shows for the user and the database of a session."""
    if session.identity.database is None:
        return "admin" if session.identity.admin else "nobody", "-"
    principal = session.identity.principal
    if principal.user is None:
        who = "visitor" if principal.is_visitor else "token"
    else:
        # Only signed tokens expire, so an expiry shows that the user logged in with one. The token
        # itself cannot be checked here: for a forwarded call, the primary knows only the principal.
        who = (
            f"{'user' if principal.expires is None else 'signed'} {_text(principal.user, MAX_LIST)}"
        )
    return "admin" if session.identity.admin else who, _text(session.identity.database.name)
