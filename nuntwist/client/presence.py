"""Remembers the ephemeral keys of a session, and renews them after a reconnect.

A renewal moves a key to the session's present node, and creates it again if it has expired. A
*lock* is never created again: that is a key that was created with a condition, or by a function.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from msgspec import Raw, json

from nuntwist.client.errors import TEMPORARY, Forbidden, NuntwistError
from nuntwist.client.requests import PendingRequest, RequestKind, Requests, RequestState
from nuntwist.client.values import MISSING, Body, decode_exactly, matches, merged
from nuntwist.client.write_kinds import write_kind_of

_KEYS_ELSEWHERE: Final = ""
"""Stands, among the keys to renew, for all that the session has left at other nodes."""


@dataclass(slots=True)
class _EphemeralKey:
    """An ephemeral key.

    :ivar value: the value that this session last wrote; ``MISSING`` if it is not fully known.
    :ivar until: the time at which it expires; None if it has no TTL.
    :ivar is_lock: whether it was created with a condition.
    """

    value: Raw
    until: float | None
    is_lock: bool


class EphemeralKeys:
    """Tracks a session's ephemeral keys, so that they can be renewed after a reconnect.

    :param seconds: the clock for the TTLs, which must include the time that the device has slept.
    """

    def __init__(self, requests: Requests, seconds: Callable[[], float]) -> None:
        self._requests = requests
        self._seconds = seconds
        self._owned: dict[str, _EphemeralKey] = {}
        self._unrenewed: dict[str, None] = {}
        self._refused: dict[str, None] = {}

    def record(self, request: PendingRequest, result: Body) -> None:
        """Update the remembered ephemeral keys after a successful write."""
        params = request.params
        writes = params.get("operations", [params])
        if not (self._owned or any("ephemeral" in write for write in writes)):
            return
        if "pattern" in params:
            if not result.more:
                for key in [key for key in self._owned if matches(params["pattern"], key)]:
                    self.forget(key)
            return
        values = iter(result.values or [result.value])
        has_condition = request.has_condition
        for operation in request.operations:
            if "key" not in operation:
                continue
            shows_value = write_kind_of(operation["op"]).shows_value
            value = next(values) if shows_value else operation.get("value", MISSING)
            self._record(operation, value, has_condition)
            if request.state is RequestState.RESENT and operation.get("ephemeral"):
                # A retried write may have been applied on the previous connection. The node removes
                # the key when that connection is lost, so renew the key.
                self._unrenewed[operation["key"]] = None

    def _record(self, operation: dict[str, Any], value: Raw, has_condition: bool) -> None:
        key = operation["key"]
        kind = write_kind_of(operation["op"])
        known = None if operation.get("if_exists") is False else self._owned.get(key)
        has_expired = known and known.until is not None and known.until <= self._seconds()
        is_lock = has_condition if known is None or has_expired else known.is_lock
        if not operation.get("keep_ttl", not kind.replaces):
            self.forget(key)
        before = self._owned.get(key)
        if kind.argument is None or not (before or operation.get("ephemeral")):
            return
        if kind.shows_value:
            # The response has null if the user may not read the key.
            value = MISSING if bytes(value) == b"null" else value
        elif kind.is_patch and before and before.value:
            value = _merged(before.value, value)
        elif not kind.replaces:
            # The write gives only a part of the resulting value.
            value = MISSING
        until = before.until if before else None
        is_running = until is not None and until > self._seconds()
        keeps_expiry = is_running and kind.accumulates and operation.get("keep_ttl")
        if operation.get("ttl_ms") and not keeps_expiry:
            until = self._seconds() + operation["ttl_ms"] / 1000
        own = self._owned[key] = _EphemeralKey(value, until, is_lock)
        if not (value or is_lock or kind.shows_value):
            self._requests.add(
                PendingRequest("get", {"key": key}, RequestKind.READ, partial(_learn, own))
            )

    def forget(self, key: str) -> None:
        """Give up a key that a write has removed or replaced."""
        self._owned.pop(key, None)
        self._unrenewed.pop(key, None)

    def needs_renewal(self) -> None:
        """Record that keys still belong to another node. They may be those of a function."""
        self._unrenewed[_KEYS_ELSEWHERE] = None

    def reconnected(self) -> None:
        """Mark all ephemeral keys for renewal, because the node may have removed them when the old
        connection was lost, or during an outage."""
        self._unrenewed |= dict.fromkeys(self._owned)
        self.retry_refused()

    def retry_refused(self) -> None:
        """Make the next :meth:`renew` retry the keys whose renewal failed with a temporary
        error."""
        self._unrenewed |= self._refused
        self._refused = {}

    def renew(self) -> None:
        """Renew the marked keys, except those that a pending write may create or remove itself.

        A lock never waits, because its renewal creates nothing. A pending merge needs the key, so
        it normally does not delay the renewal either. It does if its patch was part of an earlier
        renewal, or if its request has a condition, which may fail.
        """
        if not self._unrenewed:
            return
        writes = [request for request in self._requests if request.kind is RequestKind.WRITE]
        written = set()
        for request in writes:
            is_doubtful = request.has_condition or request.is_in_renewal
            for operation in request.operations:
                is_patch = write_kind_of(operation["op"]).is_patch
                if operation["op"] != "check" and (is_doubtful or not is_patch):
                    written.add(operation.get("key"))
        # A first attempt in flight runs before the renewal, and fails if the key is missing.
        retried = [
            request
            for request in writes
            if request.may_be_done and request.state in (RequestState.QUEUED, RequestState.RESENT)
        ]
        for key in list(self._unrenewed):
            own = self._owned.get(key)
            if key == _KEYS_ELSEWHERE:
                del self._unrenewed[key]
                self._requests.ask("renew", {}, self._moved)
            elif own is None:
                del self._unrenewed[key]
            elif own.is_lock:
                self._renew_lock(key, own)
            elif key not in written:
                self._renew_key(key, own, retried)

    def _moved(self, outcome: Body | NuntwistError) -> None:
        if isinstance(outcome, TEMPORARY):
            self._refused[_KEYS_ELSEWHERE] = None
        elif isinstance(outcome, Body) and outcome.more:
            self.needs_renewal()

    def _renew_lock(self, key: str, own: _EphemeralKey) -> None:
        """Renew a key only if it still exists, and otherwise learn that it is lost."""
        del self._unrenewed[key]
        params = {"key": key, "ephemeral": True, "renew": True, "if_exists": True}
        self._requests.ask("set", params, partial(self._renewed, key, own, False))

    def _renew_key(self, key: str, own: _EphemeralKey, retried: list[PendingRequest]) -> None:
        """Renew a key, or create it again. ``retried`` has the writes that may have run on an
        earlier connection."""
        del self._unrenewed[key]
        params: dict[str, Any] = {"key": key, "ephemeral": True, "renew": True}
        if own.value:
            params["value"] = own.value
        if own.until is not None:
            params["ttl_ms"] = round((own.until - self._seconds()) * 1000)
        has_patch = False
        # A merge that has run on the previous connection does not run again.
        for request in retried:
            for merge in request.operations:
                if merge.get("key") != key or not write_kind_of(merge["op"]).is_patch:
                    continue
                if own.value:
                    params["value"] = _merged(params["value"], merge["value"])
                if merge.get("ttl_ms"):
                    params["ttl_ms"] = merge["ttl_ms"]
                request.is_in_renewal = True
                has_patch = True
        self._requests.ask("set", params, partial(self._renewed, key, own, has_patch))

    def _renewed(
        self, key: str, own: _EphemeralKey, has_patch: bool, outcome: Body | NuntwistError
    ) -> None:
        if not isinstance(outcome, NuntwistError):
            return
        if isinstance(outcome, TEMPORARY):
            self._refused[key] = None
        elif has_patch:
            # The node may object only to a patch, so try again when the merges have their outcomes.
            self._unrenewed[key] = None
        elif self._owned.get(key) is own:
            # The key has expired, or a write has removed or replaced it. A forbidden key is kept,
            # because the next login may bring the right back.
            may_return = isinstance(outcome, Forbidden) and not own.is_lock
            if not may_return:
                self.forget(key)


def _merged(value: Raw, patch: Raw) -> Raw:
    return Raw(json.encode(merged(decode_exactly(value), decode_exactly(patch))))


def _learn(own: _EphemeralKey, outcome: Body | NuntwistError) -> None:
    if isinstance(outcome, Body):
        own.value = outcome.value
