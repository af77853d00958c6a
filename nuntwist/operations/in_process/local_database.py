"""Database access for plugins, and for the program that embeds a node.

This is the Twisted client, with its requests run inside the process instead of over a socket. The
module adds ``create`` and ``request``.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from nuntwist.base.clock import IClock
from nuntwist.client import database, errors, twisted
from nuntwist.errors import CommandError
from nuntwist.operations.in_process.local_driver import LocalDriver
from nuntwist.operations.in_process.local_requests import LocalRequests
from nuntwist.protocol.calls.call import Call
from nuntwist.protocol.classic import parser as classic


class _AnyKey(database.Database):
    """Treats a key that ends in ``/*`` as a literal key, not as a pattern. A classic client can
    create such a key, and a listener that reads or removes the keys that have changed must not fail
    on it."""

    _refuse_pattern = staticmethod(lambda key, remedy: None)


class LocalDatabase(twisted.Database):
    """One database, for code in the process of a node. ``NodeService.database`` creates it.

    It has the calls of the Twisted client, except for watches, ``listen``, ``command`` and
    ephemeral keys. Call them in the thread of the reactor. Requests run in order, with admin rights
    and without a default timeout. On a secondary, writes are forwarded to the primary. Writes are
    subject to validators and quotas, and use the node's write concern.

    :ivar name: the name of the database, which need not exist yet.
    """

    def __init__(
        self, name: str, requests: Callable[[], LocalRequests | None], clock: IClock
    ) -> None:
        self.name = name
        self._driver = LocalDriver(requests=requests, name=name.encode(), clock=clock)
        super().__init__(_AnyKey(self._driver))

    def create(self, token: str, strategy: str = "none") -> Deferred[bool]:
        """Create the database unless it exists; fires with whether it was created.

        :param token: the token with which clients log in. An existing database keeps its token.
        :param strategy: how version conflicts in NunDB's classic protocol are resolved: ``none``,
            ``newer`` or ``arbiter``.
        """

        def make(requests: LocalRequests) -> Call:
            words = [word.encode() for word in ("create-db", self.name, token, strategy)]
            if any(word.split() != [word] for word in words):
                raise CommandError(b"a name or a token must not be empty, or contain spaces")
            return classic.parse(b" ".join(words), requests.registry.commands)

        async def create() -> bool:
            try:
                await self._driver.run(make)
            except errors.Conflict:
                return False
            return True

        return Deferred.fromCoroutine(create())

    def request(self, method: str, /, **params: Any) -> Deferred[dict[str, Any]]:
        """Call ``get``, a write, ``publish`` or a plugin's command. The parameters and the result
        are those of the JSON dialect."""

        def make(requests: LocalRequests) -> Call:
            text = json.dumps(params, ensure_ascii=False, allow_nan=False)
            return requests.parse(method, text.encode())

        return Deferred.fromCoroutine(self._driver.run(make)).addCallback(
            lambda text: json.loads(text)
        )
