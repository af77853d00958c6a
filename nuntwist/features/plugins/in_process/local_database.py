"""Database access for plugins, and for the program that embeds a node.

This is the Twisted client, with its requests run inside the process instead of over a socket. The
module adds ``create`` and ``request``.
"""

import json
import secrets
from collections.abc import Callable
from typing import Any, override

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nuntwist.base.clock import IClock
from nuntwist.client import database, errors
from nuntwist.client.calls.options import Timed
from nuntwist.client.values import Body
from nuntwist.client.values.collisions import check_names
from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.protocol.classic import parser as classic
from nuntwist.errors import CommandError
from nuntwist.features.plugins.in_process.local_driver import LocalDriver
from nuntwist.features.plugins.in_process.local_requests import LocalRequests
from nuntwist.model.plugin_arguments.local_database import LocalDatabase

_logger = Logger()


class _AnyKey(database.Database):
    """Treats a key that ends in ``*`` as a literal key, not as a pattern. A classic client can
    create such a key, and a listener that reads or removes the keys that have changed must not fail
    on it."""

    _refuse_pattern = staticmethod(lambda key, remedy: None)

    @override
    async def _get(self, key: str, options: Timed) -> Body:
        try:
            return await super()._get(key, options)
        except errors.Invalid:
            if not key.endswith("*"):
                raise
            return Body()


class InProcessDatabase(LocalDatabase):
    """Runs the calls of a :class:`nuntwist.LocalDatabase` in the node of this process."""

    def __init__(
        self, name: str, requests: Callable[[], LocalRequests | None], clock: IClock
    ) -> None:
        self.name = name
        self._local_requests = requests
        self._driver = LocalDriver(requests=requests, name=name.encode(), clock=clock)
        super().__init__(_AnyKey(self._driver))

    @override
    def create(self, token: str | None = None, strategy: str = "none") -> Deferred[bool]:
        new_token = secrets.token_hex(16) if token is None else token

        def make(requests: LocalRequests) -> Call:
            words = [word.encode() for word in ("create-db", self.name, new_token, strategy)]
            if any(word.split() != [word] for word in words):
                raise CommandError(b"a name or a token must not be empty, or contain spaces")
            return classic.parse(b" ".join(words), requests.registry.commands)

        async def create() -> bool:
            try:
                await self._driver.run(make)
            except errors.Conflict:
                if token is not None:
                    await self._warn_of_other_token(token)
                return False
            return True

        return Deferred.fromCoroutine(create())

    async def _warn_of_other_token(self, token: str) -> None:
        # Replacing the token would undo a rotation, and lock out the clients of a program that
        # passes a new random token at each start.
        requests = self._local_requests()
        if requests and await requests.has_other_token(self.name.encode(), token.encode()):
            _logger.warn(
                "create() has not set the given token, because the database {name} exists with"
                " another one; change it with the command set-token, or call create() without one",
                name=self.name,
            )

    @override
    def request(self, method: str, /, **params: Any) -> Deferred[dict[str, Any]]:
        def make(requests: LocalRequests) -> Call:
            text = json.dumps(params, ensure_ascii=False, allow_nan=False).encode()
            check_names(text)
            return requests.parse(method, text)

        return Deferred.fromCoroutine(self._driver.run(make)).addCallback(
            lambda text: json.loads(text)
        )
