"""Helpers that several operations share."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import Deferred, fail

from nuntwist.core.protocol.calls.results import Standing
from nuntwist.core.sessions.session import Session
from nuntwist.errors import NO_DATABASE, NO_SUCH_DATABASE, CommandError, ErrorKind, shorten
from nuntwist.model.access.tokens.secrets import ScryptSecrets
from nuntwist.model.access.tokens.verifier import MAX_TOKEN
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import StoredDatabase

MAX_SHOWN: Final = 200
"""The length at which keys and names are truncated in the lists of sessions and refusals."""


def selected(session: Session) -> StoredDatabase:
    """Return the selected database of a session.

    :raise CommandError: if there is none.
    """
    if session.identity.database is None:
        raise CommandError(NO_DATABASE)
    return session.identity.database


def named(catalogue: Catalogue, name: bytes) -> StoredDatabase:
    """Return a database by its name.

    :raise CommandError: if there is none.
    """
    if (database := catalogue.by_name.get(name)) is None:
        raise CommandError(NO_SUCH_DATABASE)
    return database


def names_in(text: bytes) -> list[bytes]:
    """Split a text of the form ``NAME|NAME`` into its names."""
    return [name for name in text.strip(b" ").split(b"|") if name]


def all_named(catalogue: Catalogue, text: bytes) -> list[StoredDatabase]:
    """Return the databases given as ``NAME|NAME``.

    :raise CommandError: if one does not exist.
    """
    names = names_in(text)
    unknown = [shorten(name) for name in names if name not in catalogue.by_name]
    if len(unknown) == 1:
        raise CommandError(b"%b is not a valid database name" % unknown[0], ErrorKind.NOT_FOUND)
    if unknown:
        listed = b"".join(name + b", " for name in unknown)
        raise CommandError(listed + b"are not a valid database names", ErrorKind.NOT_FOUND)
    return [catalogue.by_name[name] for name in names]


def shown(text: bytes, longest: int = MAX_SHOWN) -> str:
    """Truncate and decode a client's text for display in an admin's list."""
    return shorten(text, longest).decode("utf-8", "replace")


def standing_of(session: Session) -> Standing:
    """Return the kind of login that a session has: ``admin``, ``token`` (the database's token),
    ``user``, ``visitor`` (a visitor under the access rules), or ``nobody``."""
    if session.identity.admin:
        return "admin"
    if session.identity.database is None:
        return "nobody"
    if session.identity.principal.is_visitor:
        return "visitor"
    return "token" if session.identity.principal.user is None else "user"


def depends_on_all(session: Session, database: StoredDatabase) -> None:
    """Hold back a session's output until clients may see every change to a database so far, so that
    the response reveals no write that could still be lost."""
    session.output.depend_on(database.last_index)


def refuse_if_dropped(catalogue: Catalogue, database: StoredDatabase) -> None:
    """Check that a database was not dropped while an operation on it was waiting.

    :raise CommandError: if it was dropped.
    """
    if catalogue.by_id.get(database.number) is not database:
        raise CommandError(NO_SUCH_DATABASE)


@dataclass(eq=False)
class Hashing:
    """Hashes the token of a request in a thread, before the request is executed.

    :param commit: writes the pending batch of entries to the log.
    """

    secrets: ScryptSecrets
    catalogue: Catalogue
    commit: Callable[[], None]

    def then[Result](
        self,
        session: Session,
        database: StoredDatabase,
        token: bytes,
        decide: Callable[[bytes], Result],
    ) -> Deferred[Result]:
        """Hash a token in a thread, then call ``decide`` if the database still exists.

        :param decide: is called with the hash. It must perform all checks itself, because users and
            permissions may have changed during the hashing.
        :return: a Deferred with the result of ``decide``; it fails with CommandError.
        """

        def hashed(stored: bytes) -> Result:
            if session.status.closed:
                raise CommandError(b"the connection is closed")
            self.commit()
            refuse_if_dropped(self.catalogue, database)
            return decide(stored)

        if len(token) > MAX_TOKEN:
            text = b"a token may have at most %d bytes" % MAX_TOKEN
            return fail(CommandError(text, ErrorKind.TOO_LARGE))
        return self.secrets.hash(token).addCallback(hashed)
