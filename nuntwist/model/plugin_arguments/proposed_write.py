"""The argument of ``IWriteValidator.validate``, which decodes values only when they are read."""

from functools import cached_property
from typing import Any

from msgspec import json

from nuntwist.client.values.collisions import check_names
from nuntwist.model.access.policy import Principal
from nuntwist.model.json_values import stored_text, to_json


def text_of_plugin_value(value: object) -> bytes:
    """Return the stored form of a value from a plugin.

    :raise TypeError: if it contains a type that JSON does not have.
    :raise ValueError: if it contains NaN or keys that collide, or is too deep.
    """
    text = stored_text(value)
    check_names(to_json(text))
    return text


class ProposedWrite:
    """A write that a validator checks.

    :ivar principal: the identity of the client that writes; see its ``name`` and ``admin``.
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
        """The value that the key will have after the write, including after a ``merge`` or an
        ``increment``; None for a removal. This is a copy: call :meth:`replace` to store a different
        value."""
        return None if self.text is None else json.decode(to_json(self.text))

    def replace(self, value: Any) -> None:
        """Store another value in place of the new one.

        :raise ValueError: if the write is a removal, or the value is not JSON.
        """
        if self._text is None:
            raise ValueError("a removal has no value to replace")
        self._text = text_of_plugin_value(value)
        self.new = value
