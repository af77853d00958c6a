"""Begins the sessions of pages with ``login``, and ends them with their ephemeral keys.

The owner of an ephemeral key is a session on a node. That node knows whether the session is
connected. If it is not for the grace time, the node asks the primary to remove the keys; a page
that returns earlier, or to another node, writes them again under its new owner. The primary also
ends the sessions of nodes that it cannot reach.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256
from typing import Any, Final

from msgspec import json
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from nuntwist.database.catalogue import Catalogue
from nuntwist.database.database import Database
from nuntwist.dialects.classic.commands import BY_WORD
from nuntwist.dialects.classic.parser import Request
from nuntwist.dialects.classic.replies import Reply, failure
from nuntwist.dialects.jsonrpc.encoding import error_of
from nuntwist.dialects.jsonrpc.parser import Login
from nuntwist.engine.pipeline import Pipeline
from nuntwist.engine.retries import Retries
from nuntwist.errors import CommandError
from nuntwist.operations.common import selected
from nuntwist.operations.local import Exchange
from nuntwist.sessions.session import Page, Session

NODE_SECONDS: Final = 10.0
"""What is added to the grace time for the sessions of a node that cannot be reached."""
SWEEP_SECONDS: Final = 1.0


class Presence:
    """The sessions of the JSON dialect on a node.

    :param wall: wall time in seconds since 1970.
    :param address: of this node.
    :param reachable: gives the addresses of the nodes that the primary reaches; None on a node that
        is not primary.
    """

    def __init__(
        self,
        pipeline: Pipeline,
        catalogue: Catalogue,
        call_later: Callable[..., Any],
        wall: Callable[[], float],
        address: bytes,
        reachable: Callable[[], set[bytes] | None],
    ) -> None:
        self._pipeline = pipeline
        self._catalogue = catalogue
        self._call_later = call_later
        self._wall = wall
        self._address = address
        self._grace = pipeline.limits.presence_grace
        self._reachable = reachable
        self._connected: dict[bytes, Session] = {}
        self._seen: dict[bytes, float] = {}
        self._timer: IDelayedCall | None = None
        self._has_stopped = False

    def watch_owners(self) -> None:
        """There may be owners of ephemeral keys: check them every ``SWEEP_SECONDS``."""
        if self._timer is None and not self._has_stopped:
            self._timer = self._call_later(SWEEP_SECONDS, self._sweep)

    def stop(self) -> None:
        """The node stops; the other nodes end its sessions if it does not return."""
        self._has_stopped = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def login(self, client: Session, request: Login) -> Any:
        """Select a database with its token, as a user, or with a signed token."""
        user = request.user
        if not user and request.token.startswith("ey") and request.token.count(".") == 2:
            user = "jwt"
        names = (user, request.token) if user else (request.token, "")
        given = tuple(text.encode("utf-8", "replace") for text in (request.database, *names))

        def checked(reply: Reply) -> Reply:
            if reply.error is None:
                return reply if client.closed else self._joined(client, request)
            # The request was well-formed, so what is invalid is the token.
            is_invalid = error_of(reply)[1] == "invalid"
            return failure(b"unauthorized: " + reply.error) if is_invalid else reply

        def refused(reason: Failure) -> Reply | Failure:
            error = reason.value
            return checked(failure(error.message)) if isinstance(error, CommandError) else reason

        outcome = self._pipeline.dispatcher.outcome(client, Request(BY_WORD[b"use-db"], given))
        if isinstance(outcome, Deferred):
            return outcome.addCallbacks(checked, refused)
        return checked(outcome)  # type: ignore[arg-type]  # it writes no listing

    def _joined(self, client: Session, request: Login) -> Reply:
        # The secret name lets others go on with the session, so only its hash is kept. The hash is
        # the public name: every node and the client derive the same, and nobody else can claim it.
        name = sha256(request.session.encode("utf-8", "replace")).hexdigest()[:32]
        session = name.encode() if request.session else b""
        self._name(client, session)
        listed = None if client.audience is None else client.audience.permissions
        answer = {
            "resumed": Retries(self._pipeline, selected(client)).find(session) is not None,
            "time": int(self._wall() * 1000.0),
            "message_limit": self._pipeline.limits.line,
            "user": None if client.user is None else client.user.decode("utf-8", "replace"),
            "rights": "rwix *" if listed is None else listed.text.decode("utf-8", "replace"),
        }
        return Reply((json.encode(answer),))

    def _name(self, client: Session, name: bytes) -> None:
        """Name a session; an earlier connection with the same name is closed."""
        if client.page is not None and self._connected.get(client.page.name) is client:
            del self._connected[client.page.name]
        client.page = Page(name, self._address)
        if name:
            before, self._connected[name] = self._connected.get(name), client
            if before is not None:
                # The new connection repeats the writes that still wait here.
                before.backlog.clear()
                self._pipeline.connections.finish(before, b"the session has another connection")

    def left(self, client: Session) -> None:
        """A session has disconnected."""
        page = client.page
        if page is None or self._connected.get(page.name) is not client:
            return
        del self._connected[page.name]
        for database in tuple(self._catalogue.by_id.values()):
            if page.owner in database.lifetimes.by_owner:
                self._seen[page.owner] = self._pipeline.seconds()
                if client.has_left:
                    self._end(database, page.owner)

    def _sweep(self) -> None:
        self._timer = None
        now, reachable = self._pipeline.seconds(), self._reachable()
        seen: dict[bytes, float] = {}
        for database in tuple(self._catalogue.by_id.values()):
            for owner in tuple(database.lifetimes.by_owner):
                name, _, node = owner.partition(b"@")
                is_here = node == self._address
                if is_here:
                    is_alive, grace = name in self._connected, self._grace
                elif reachable is not None:
                    is_alive, grace = node in reachable, self._grace + NODE_SECONDS
                else:
                    continue
                seen[owner] = now if is_alive else self._seen.get(owner, now)
                if now - seen[owner] >= grace:
                    self._end(database, owner)
        self._seen = seen
        if seen:
            self.watch_owners()

    def _end(self, database: Database, owner: bytes) -> None:
        """Let the primary remove the keys of an owner."""
        exchange = Exchange(self._pipeline, "this node")
        client = exchange.client
        # Not by ``select``: it is no connection for ``$connections``.
        client.admin, client.database = True, database
        index = self._pipeline.journal.index
        exchange.send(("end", {"owner": owner.decode("utf-8", "replace"), "index": index}))
        self._pipeline.connections.finish(client)
