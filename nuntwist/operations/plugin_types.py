"""The types of commands, validators and listeners. Plugins import them from ``nuntwist.plugins``.

Keys are ``str``. Values are what ``json.loads`` gives: dict, list, str, int, float, bool or None.
docs/extend.md has examples.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Literal, Protocol

from msgspec import json

from nuntwist.access.policy import Principal
from nuntwist.database.json_values import stored_text, to_json
from nuntwist.errors import CommandError, ErrorKind, shorten

MAX_REASON = 500
"""The reason of a refusal is truncated to this many bytes."""


class Refused(CommandError):
    """Raise this in a transaction, a validator or a command to refuse the whole request.

    A listener raises it for an expected failure, which is then logged without a traceback.

    :param reason: one sentence, which is sent to the client.
    :param kind: the kind of error that the client sees, which decides the HTTP status.
    """

    def __init__(
        self,
        reason: str,
        kind: Literal["invalid", "forbidden", "not_found", "conflict", "rate_limited"] = "invalid",
    ) -> None:
        # A line break would end the response early in the line-based classic dialect.
        text = " ".join(reason.split()).encode("utf-8", "replace")
        super().__init__(shorten(text, MAX_REASON), ErrorKind(kind))


class ProposedWrite:
    """A write that a validator checks.

    :ivar principal: the writer; see its ``name`` and ``admin``.
    :ivar database: the name of the database.
    :ivar key: the key.
    :ivar is_new: whether the key has no value yet.
    :ivar is_removal: whether the key is removed.
    :ivar ttl_ms: the TTL that the write sets, in milliseconds; None if it sets none.
    :ivar ephemeral: whether the key will be removed when the writer's session ends.
    """

    def __init__(
        self,
        principal: Principal,
        database: str,
        key: str,
        held: bytes | None,
        text: bytes | None,
        ttl_ms: int | None = None,
        ephemeral: bool = False,
    ) -> None:
        self.principal = principal
        self.database = database
        self.key = key
        self.is_new = held is None
        self.is_removal = text is None
        self.ttl_ms = ttl_ms
        self.ephemeral = ephemeral
        self._held = held
        self._text = text

    @property
    def text(self) -> bytes | None:
        """The new value as it will be stored; None for a removal."""
        return self._text

    @cached_property
    def old(self) -> Any:
        """The value that the key has; None if it ``is_new``."""
        return None if self._held is None else json.decode(to_json(self._held))

    @cached_property
    def new(self) -> Any:
        """The value that results, also from ``merge`` or ``increment``; None for a removal. It is a
        copy: call :meth:`replace` to store a change of it."""
        return None if self.text is None else json.decode(to_json(self.text))

    def replace(self, value: Any) -> None:
        """Store another value in place of the new one.

        :raise ValueError: if the write is a removal, or the value is not JSON.
        """
        if self._text is None:
            raise ValueError("a removal has no value to replace")
        self._text = stored_text(value)
        self.new = value


class CommandContext(Protocol):
    """The keys of one database, for one run of a command.

    Reads see the earlier writes of the same run. The writes are applied atomically when the command
    returns; they pass validators and quotas like those of any client.

    :ivar principal: the sender of the command; see its ``name`` and ``admin``.
    :ivar database: the name of the database.
    """

    principal: Principal
    database: str

    def get(self, key: str, default: Any = None) -> Any:
        """Return the value of a key, or ``default`` if it has none."""

    def set(self, key: str, value: Any, ttl_ms: int | None = None, keep_ttl: bool = False) -> None:
        """Set a key.

        :param ttl_ms: after how many milliseconds the key is removed.
        :param keep_ttl: whether the key keeps its current lifetime; otherwise it becomes permanent.
        """

    def remove(self, key: str) -> None:
        """Remove a key."""

    def require(
        self, action: Literal["read", "create", "update", "set", "delete"], key: str
    ) -> None:
        """Refuse the command unless its client may do an action itself, also if it is trusted.

        The client's permission list or the conditions of the rules decide, on the state before the
        command. The expressions in the rules' ``require`` are not evaluated.

        :param action: ``create`` also requires that the key is missing, and ``update`` that it
            exists. ``set`` is whichever of the two applies.
        :raise nuntwist.errors.CommandError: the refusal, which the command should let pass.
        :raise ValueError: if the action is unknown.
        """


@dataclass(frozen=True)
class Command:
    """A command of a plugin. Each takes a key and, optionally, a value.

    :ivar name: a word of lower-case letters, digits and hyphens.
    :ivar run: is called with a :class:`CommandContext`, the key, and the value or None. It returns
        a value for the client, or None. It runs on the primary, and must not wait for anything.
    :ivar right: the letter of the right that the client needs on the key, as in a permission list.
        A command with ``r`` cannot write, and runs on the node that the client is connected to,
        unless the request has a sequence number (``once``).
    :ivar help: one sentence, for ``help`` and the OpenAPI description.
    :ivar trusted: whether the context may use all keys. Otherwise each of its reads and writes
        needs the rights of the client too. For a visitor, ``w`` and ``i`` mean that it may create
        or update, so a trusted command must call :meth:`CommandContext.require` before it writes.
        The same right allows a plain write of the key; docs/extend.md shows how to prevent that.
    """

    name: str
    run: Callable[[CommandContext, str, Any], Any]
    right: Literal["r", "w", "i", "x"]
    help: str
    trusted: bool = False


@dataclass(frozen=True)
class Changes:
    """The changes to a listener's keys since its previous call.

    A key that has changed several times appears once. A transaction is never split.

    :ivar values: the current value of each key that was set.
    :ivar removed: the keys that were removed, or have expired.
    :ivar position: an opaque token for resuming: the listener now has all changes up to it.
    :ivar reset: whether ``values`` has all matching keys, and replaces the listener's earlier
        state.
    """

    values: dict[str, Any]
    removed: list[str]
    position: str
    reset: bool
