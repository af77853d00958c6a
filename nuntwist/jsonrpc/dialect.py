"""Adds the JSON dialect to a node."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from typing import TYPE_CHECKING, Any

from msgspec import json
from twisted.internet.defer import Deferred

from nuntwist.commands.common import selected
from nuntwist.database.catalogue import Catalogue
from nuntwist.database.database import Database
from nuntwist.database.lifetimes import Lifetime
from nuntwist.engine.expiry import Expiry
from nuntwist.engine.retries import Retries
from nuntwist.jsonrpc import fast_path, parser
from nuntwist.jsonrpc.changes import Changes
from nuntwist.jsonrpc.parser import Login
from nuntwist.jsonrpc.presence import Presence
from nuntwist.jsonrpc.reading import Reading
from nuntwist.jsonrpc.writing import Writing
from nuntwist.language.commands import BY_WORD
from nuntwist.language.parser import Request
from nuntwist.language.replies import Reply
from nuntwist.sessions.session import Client

if TYPE_CHECKING:
    from nuntwist.engine.pipeline import Pipeline


class LoggingIn:
    """The handler of ``login``.

    :param wall: wall time in seconds since 1970.
    """

    def __init__(
        self,
        pipeline: Pipeline,
        presence: Presence,
        wall: Callable[[], float],
    ) -> None:
        self._pipeline = pipeline
        self._presence = presence
        self._wall = wall

    def login(self, client: Client, arguments: tuple[Login]) -> Any:
        """Select a database with its token, as a user, or with a signed token."""
        (request,) = arguments
        user = request.user
        if not user and request.token.startswith("ey") and request.token.count(".") == 2:
            user = "jwt"
        names = (user, request.token) if user else (request.token, "")
        given = tuple(text.encode("utf-8", "replace") for text in (request.database, *names))

        def checked(reply: Reply) -> Reply:
            if reply.error is not None or client.closed:
                return reply
            return self._joined(client, request)

        outcome = self._pipeline.dispatcher.outcome(client, Request(BY_WORD[b"use-db"], given))
        if isinstance(outcome, Deferred):
            return outcome.addCallback(checked)
        return checked(outcome)  # type: ignore[arg-type]  # it writes no listing

    def _joined(self, client: Client, request: Login) -> Reply:
        # The name of a session lets others go on with it, so only its hash is kept.
        name = blake2b(request.session.encode("utf-8", "replace"), digest_size=16).hexdigest()
        session = name.encode() if request.session else b""
        self._presence.joined(client, session, request.client.encode())
        listed = None if client.audience is None else client.audience.permissions
        answer = {
            "resumed": Retries(self._pipeline, selected(client)).find(session) is not None,
            "time": int(self._wall() * 1000.0),
            "message_limit": self._pipeline.limits.line,
            "user": None if client.user is None else client.user.decode("utf-8", "replace"),
            "rights": "rwix *" if listed is None else listed.text.decode("utf-8", "replace"),
        }
        return Reply((json.encode(answer),))


def add_dialect(
    pipeline: Pipeline,
    catalogue: Catalogue,
    expiry: Expiry,
    address: bytes,
    reachable: Callable[[], set[bytes] | None],
    wall: Callable[[], float],
    call_later: Callable[..., Any],
) -> Presence:
    """Add the commands of this dialect to a node.

    :param address: as for :class:`~nuntwist.jsonrpc.presence.Presence`; so is ``reachable``.
    :param wall: wall time in seconds since 1970.
    :param call_later: IReactorTime.callLater.
    """
    seconds, dispatcher = pipeline.seconds, pipeline.dispatcher
    presence = Presence(pipeline, catalogue, call_later, seconds, address, reachable)
    pipeline.changes = changes = Changes(pipeline)
    reading = Reading(pipeline, changes, call_later)
    writing = Writing(pipeline, expiry, wall)
    logging_in = LoggingIn(pipeline, presence, wall)

    def note(database: Database, key: bytes, lifetime: Lifetime) -> None:
        expiry.note(database, key, lifetime)
        if lifetime.owner:
            presence.watch_owners()

    catalogue.on_lifetime = note
    pipeline.connections.on_left = presence.left
    pipeline.fast_messages = fast_path.run
    dispatcher.parse_message = parser.parse
    dispatcher.handlers |= {
        parser.GET.word: reading.get,
        parser.LIST.word: reading.list_keys,
        parser.WATCH.word: reading.watch,
        parser.UNWATCH.word: reading.unwatch,
        parser.LOGIN.word: logging_in.login,
        parser.WRITE.word: writing.write,
        parser.PUBLISH.word: writing.publish,
        parser.END.word: writing.end,
    }
    return presence
