"""Remembers the ephemeral keys of a session, and restores them after a reconnect."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from msgspec import Raw, json

from nuntwist.client.errors import TEMPORARY, NuntwistError
from nuntwist.client.requests import Kind, Request, Requests
from nuntwist.client.values import MISSING, Body, matches, merged

_SETS: Final = ("set", "merge", "increment")


@dataclass(slots=True)
class _Own:
    """An ephemeral key.

    :ivar value: as this session last wrote it; ``MISSING`` if it does not know all of it.
    :ivar until: the wall time at which it expires; None if it has no TTL.
    """

    value: Raw
    until: float | None


class Presence:
    """The ephemeral keys of a session.

    :param seconds: gives the wall time.
    """

    def __init__(self, requests: Requests, seconds: Callable[[], float]) -> None:
        self._requests, self._seconds = requests, seconds
        self._own: dict[str, _Own] = {}
        self._unrenewed: dict[str, None] = {}
        self._refused: dict[str, None] = {}

    def record(self, request: Request, result: Body) -> None:
        """Note what an answered write has done to the ephemeral keys."""
        params = request.params
        if not (self._own or "ephemeral" in params or "operations" in params):
            return
        if "pattern" in params:
            if not result.more:
                self._own = {
                    k: v for k, v in self._own.items() if not matches(params["pattern"], k)
                }
            return
        sums = iter(result.values or [result.value])
        for operation in request.operations:
            is_increment = operation["op"] == "increment"
            self._record(operation, next(sums) if is_increment else operation.get("value", MISSING))
            if request.is_repeated and operation.get("ephemeral"):
                # It may have run on the earlier connection, whose end would remove the key.
                self._unrenewed[operation["key"]] = None

    def _record(self, operation: dict[str, Any], value: Raw) -> None:
        entry, key = operation["op"], operation["key"]
        if entry == "remove" or (entry == "set" and not operation.get("keep_ttl")):
            self._own.pop(key, None)
        before = self._own.get(key)
        if entry not in _SETS or not (before or operation.get("ephemeral")):
            return
        if entry == "merge" and before and before.value:
            value = Raw(json.encode(merged(json.decode(before.value), json.decode(value))))
        elif entry == "merge" or (entry == "increment" and bytes(value) == b"null"):
            # The other members are not known, or the user may not read the sum.
            value = MISSING
        until = before.until if before else None
        if operation.get("ttl_ms"):
            until = self._seconds() + operation["ttl_ms"] / 1000
        own = self._own[key] = _Own(value, until)
        if entry == "merge" and not value:
            self._requests.add(Request("get", {"key": key}, Kind.READ, partial(_learn, own)))

    def reconnected(self) -> None:
        """Note that all keys have to be renewed on a new connection."""
        self._unrenewed, self._refused = dict.fromkeys(self._own), {}

    def retry_refused(self) -> None:
        """Let the next :meth:`renew` try the keys again that the node could not renew."""
        self._unrenewed |= self._refused
        self._refused = {}

    def renew(self) -> None:
        """Restore the keys that are due, each as soon as the writes to it are answered."""
        if not self._unrenewed:
            return
        writes = (one for one in self._requests if one.kind is Kind.WRITE)
        busy = {operation.get("key") for one in writes for operation in one.operations}
        for key in [one for one in self._unrenewed if one not in busy]:
            del self._unrenewed[key]
            own = self._own.get(key)
            if own is None:
                continue
            params: dict[str, Any] = {"key": key, "ephemeral": True, "renew": True}
            if own.value:
                params["value"] = own.value
            if own.until is not None:
                params["ttl_ms"] = round((own.until - self._seconds()) * 1000)
            self._requests.ask("set", params, partial(self._renewed, key, own))

    def _renewed(self, key: str, own: _Own, outcome: Body | NuntwistError) -> None:
        if isinstance(outcome, TEMPORARY):
            self._refused[key] = None
        elif isinstance(outcome, NuntwistError) and self._own.get(key) is own:
            # Its time is over, or another session has written it.
            del self._own[key]


def _learn(own: _Own, outcome: Body | NuntwistError) -> None:
    if isinstance(outcome, Body):
        own.value = outcome.value
