"""The audit log: logins, and the commands of admins.

Each entry is an event of the namespace ``nuntwist.audit``, with the fields ``peer``, ``who``,
``database``, ``command``, ``arguments`` and ``outcome``. Logged are:

- ``auth`` and ``use-db``, successful or not;
- commands that only an admin may run, and those on a key that begins with ``$$``, also if they
  are refused.

Arguments that the command table marks as secret, and values of keys, are left out. The user name of
a login is logged only if the user exists, because otherwise it may be part of a password. A
secondary logs that it has forwarded a command; the primary logs its outcome.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, TypeVar

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.database.catalogue import Catalogue
from nuntwist.database.database import PERMISSION_PREFIX, SIGNED
from nuntwist.dialects.classic.commands import Command, Kind, Needs
from nuntwist.dialects.classic.parser import SHOWN, Request, shorten
from nuntwist.dialects.classic.replies import INVALID, STILL_VALID, Reply
from nuntwist.errors import CommandError
from nuntwist.sessions.session import Session

NAMESPACE: Final = "nuntwist.audit"
"""The namespace that :mod:`nuntwist.logs` filters by."""
HIDDEN: Final = "***"
LONGEST_LIST: Final = 4_096
"""Bytes of a permission list that are logged; other arguments are cut earlier."""
_log = Logger(namespace=NAMESPACE)
_LOGINS: Final = frozenset(("auth", "use-db"))
_Outcome = TypeVar("_Outcome")


class Audit:
    """Writes the audit log.

    :param catalogue: of the node.
    """

    def __init__(self, catalogue: Catalogue) -> None:
        self._catalogue = catalogue

    def outcome(self, client: Session, request: Request, outcome: _Outcome) -> _Outcome:
        """Log a command when its outcome is known; returns the outcome."""
        if not is_audited(request):
            return outcome
        before = _identity(client)
        word, arguments = request.command.word, " ".join(self._texts(client, request))

        def log(result: Any) -> Any:
            who, database = _identity(client) if word in _LOGINS else before
            _log.info(
                "{peer} ({who}, {database}): {command} {arguments}: {outcome}",
                peer=client.peer,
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

    def forwarded(self, client: Session, request: Request) -> None:
        """Log that a command is forwarded to the primary."""
        self.outcome(client, request, "forwarded")

    def _texts(self, client: Session, request: Request) -> list[str]:
        command, arguments = request.command, tuple[Any, ...](request.arguments)
        texts = shown(command, arguments)
        if command.right == "w" and arguments[0].startswith(PERMISSION_PREFIX) and arguments[-1]:
            # The same list as in set-permissions, and no secret.
            texts[-1] = _text(arguments[-1], LONGEST_LIST)
        if command.word == "use-db" and len(texts) == 3 and not client.admin:
            database, user = self._catalogue.by_name.get(arguments[0]), arguments[1]
            if database is not None and (user == SIGNED or database.user_token(user) is not None):
                texts[1] = _text(user)
        return texts


def is_audited(request: Request) -> bool:
    """Whether a command is logged."""
    command = request.command
    if command.needs & Needs.ADMIN or command.word in _LOGINS:
        return True
    key = request.arguments[0] if command.right else b""
    return isinstance(key, bytes) and key.startswith(b"$$")


def shown(command: Command, arguments: Sequence[bytes | int]) -> list[str]:
    """The arguments of a command, with secrets hidden."""
    texts = []
    for number, (argument, value) in enumerate(zip(command.arguments, arguments, strict=True)):
        if value == b"":
            continue
        secret = argument.secret
        if argument.name == "USER_OR_TOKEN":
            # It is a user if exactly one word follows; more may be a password with spaces.
            token = command.arguments[number + 1]
            secret = token.kind is not Kind.WORD or not arguments[number + 1]
        longest = LONGEST_LIST if argument.name == "LIST" else SHOWN
        texts.append(HIDDEN if secret else _text(value, longest))
    return texts


def _text(value: bytes | int, longest: int = SHOWN) -> str:
    if isinstance(value, int):
        return str(value)
    return shorten(value, longest).decode("utf-8", "replace")


def _said(outcome: object) -> str:
    match outcome:
        case Reply(error=bytes(error)) | Failure(value=CommandError(message=error)):
            return f"error {_text(error.strip())}"
        case Failure():
            return "failed"
        case str():
            return outcome
    return "invalid" if outcome is INVALID or outcome is STILL_VALID else "ok"


def _identity(client: Session) -> tuple[str, str]:
    """Who a session is, and its database."""
    if client.database is None:
        return "admin" if client.admin else "nobody", "-"
    by = "signed" if client.database in client.tokens else "user"
    who = "token" if client.user is None else f"{by} {_text(client.user)}"
    return "admin" if client.admin else who, _text(client.database.name)
