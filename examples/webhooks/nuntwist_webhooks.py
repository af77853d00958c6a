"""A plugin that posts changes to a URL, signed as https://www.standardwebhooks.com describes.

It runs on the primary, and stores its log position in the database, so that the next primary
resumes there. If a request fails, the plugin just raises an error, and the node retries with
backoff.
"""

import base64
import binascii
import hashlib
import hmac
import json
import os
import time
from collections.abc import Iterator
from functools import cached_property
from typing import Any, NamedTuple

import treq
from twisted.internet.defer import Deferred
from twisted.plugin import IPlugin
from twisted.web.client import readBody
from zope.interface import implementer

from nuntwist import LocalDatabase
from nuntwist.errors import StartError
from nuntwist.interfaces import IChangeListener
from nuntwist.plugins import Changes, Refused

POSITION_KEY = "webhooks/position"
MAX_KEYS = 1_000
"""The maximum number of keys in one request."""


class Settings(NamedTuple):
    """The ``WEBHOOK_…`` variables; ``timeout`` is in seconds."""

    url: str
    secret: bytes
    database: str
    patterns: list[str]
    timeout: int


def read_settings() -> Settings:
    """Read the environment, or raise StartError."""
    url = os.environ.get("WEBHOOK_URL", "")
    database = os.environ.get("WEBHOOK_DATABASE", "")
    if not url.startswith(("http://", "https://")) or not database:
        raise StartError("Set WEBHOOK_URL to an http or https URL, and WEBHOOK_DATABASE to a name.")
    try:
        given = os.environ.get("WEBHOOK_SECRET", "").removeprefix("whsec_")
        secret = base64.b64decode(given.encode(), validate=True)
    except binascii.Error:
        secret = b""
    if len(secret) < 24:
        raise StartError("Set WEBHOOK_SECRET to 24 or more random bytes in base64.")
    timeout = os.environ.get("WEBHOOK_TIMEOUT", "15")
    if not timeout.isdecimal() or not int(timeout):
        raise StartError("WEBHOOK_TIMEOUT must be a whole number of seconds above 0.")
    patterns = os.environ.get("WEBHOOK_PATTERNS", "*").split(",")
    return Settings(url, secret, database, patterns, int(timeout))


def bodies(database: str, changes: Changes) -> Iterator[bytes]:
    """Build the bodies of the requests for a batch of changes."""
    # The plugin is also notified of its own writes of the position. Skip them, or each POST would
    # cause another.
    keys = [key for key in (*changes.values, *changes.removed) if key != POSITION_KEY]
    for start in range(0, max(len(keys), changes.reset), MAX_KEYS):
        batch = keys[start : start + MAX_KEYS]
        data = {
            "database": database,
            "position": changes.position,
            "reset": changes.reset and start == 0,
            "values": {key: changes.values[key] for key in batch if key in changes.values},
            "removed": [key for key in batch if key not in changes.values],
        }
        yield json.dumps({"type": "keys.changed", "data": data}).encode()


def signed_headers(secret: bytes, body: bytes) -> dict[str, str]:
    """Build the headers of a request. Equal bodies have the same id."""
    name = "msg_" + hashlib.sha256(body).hexdigest()[:32]
    now = int(time.time())
    signature = hmac.digest(secret, f"{name}.{now}.".encode() + body, "sha256")
    return {
        "content-type": "application/json",
        "webhook-id": name,
        "webhook-timestamp": str(now),
        "webhook-signature": "v1," + base64.b64encode(signature).decode(),
    }


@implementer(IPlugin, IChangeListener)
class Webhooks:
    """The listener. It reads its settings on first use, so only a node that runs it needs them."""

    name = "webhooks"
    primary_only = True

    @cached_property
    def settings(self) -> Settings:
        return read_settings()

    @property
    def database(self) -> str:
        return self.settings.database

    @property
    def patterns(self) -> list[str]:
        return self.settings.patterns

    def position(self, db: LocalDatabase) -> Deferred[Any]:
        return db.get(POSITION_KEY)

    async def changed(self, db: LocalDatabase, changes: Changes) -> None:
        # Import late: loading a plugin must not install a reactor.
        from twisted.internet import reactor

        for body in bodies(db.name, changes):
            request = Deferred.fromCoroutine(self._post(body))
            try:
                status = await request.addTimeout(self.settings.timeout, reactor)
            except Exception as error:
                raise Refused(f"WEBHOOK_URL has not answered ({type(error).__name__})") from error
            if not 200 <= status < 300:
                raise Refused(f"WEBHOOK_URL has answered with the status {status}")
        # Write nothing before the first key, because only an empty database can join a link.
        if {*changes.values, *changes.removed} - {POSITION_KEY}:
            await db.set(POSITION_KEY, changes.position)

    async def _post(self, body: bytes) -> int:
        response = await treq.post(
            self.settings.url,
            data=body,
            headers=signed_headers(self.settings.secret, body),
            allow_redirects=False,
            unbuffered=True,
            # A POST on a persistent connection fails if the receiver has just closed it.
            persistent=False,
        )
        await readBody(response)
        return int(response.code)
