"""The kinds of writes: for each, the right that it needs and how its new value is computed.

Each row of ``KINDS`` becomes a method of the JSON dialect, an ``op`` of transactions and a route of
REST. The writer applies conditions, lifetimes, validators and quotas to every kind. The fast paths
do not read this table: they have their own code for a plain ``set`` and a classic ``increment``.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from nuntwist.core.operations.writes.conventions import CONVENTIONS
from nuntwist.core.protocol.calls.requests import Write
from nuntwist.core.protocol.jsonrpc.methods import Method, transaction_method, write_method
from nuntwist.errors import CommandError, ErrorKind
from nuntwist.model.access.policy import Action
from nuntwist.model.json_values import merge, to_json, whole_number

type Compute = Callable[[bytes | None, Write], bytes]
"""Computes a new value. It takes the key's stored text (None if it has none) and the write, and
returns the text to store or raises CommandError. A stored string may be bare or quoted, so work on
decoded values: decode with ``json.decode(to_json(text))``, and encode with ``stored_text(value)``
(:mod:`nuntwist.model.json_values`)."""


@dataclass(frozen=True, slots=True)
class WriteKind:
    """One kind of write.

    :ivar right: the right that the write needs on its key.
    :ivar compute: computes the new value; None for a kind that stores no value.
    :ivar help: one sentence for the reference; empty if the kind exists only in transactions.
    :ivar takes: the main parameters of its method, optional ones in brackets.
    :ivar replaces: whether the write ignores the old value, and so also clears the key's lifetime.
    :ivar accumulates: whether the write adds to the old value, and so is not idempotent. With
        ``keep_ttl``, it does not restart a running TTL.
    :ivar shows_value: whether the result includes the new value.
    """

    right: Action
    compute: Compute | None
    help: str = ""
    takes: str = "key value"
    replaces: bool = False
    accumulates: bool = False
    shows_value: bool = False

    @property
    def unused(self) -> tuple[str, ...]:
        """The fields of a write that would have no effect on this kind, and so are refused."""
        stores = self.compute is not None
        uses = {name: name in re.findall(r"\w+", self.takes) for name in ("value", "by")}
        uses |= dict.fromkeys(("ttl_ms", "ephemeral", "keep_ttl"), stores)
        uses["renew"] = stores and self.replaces
        return tuple(name for name, is_used in uses.items() if not is_used)

    def keeps_lifetime(self, write: Write) -> bool:
        """Whether a write of this kind leaves its key's TTL and ephemeral owner in place."""
        return write.keep_ttl or write.renew or not (self.replaces or write.clears_ttl)


def given_text(write: Write) -> bytes:
    """Return the value of a write as it would be stored.

    :raise CommandError: if the write has no value, or one that cannot be stored.
    """
    if write.value is None:
        raise CommandError(b"there is no `value`")
    return CONVENTIONS[write.source].stored(write.value)


def _set(held: bytes | None, write: Write) -> bytes:
    return given_text(write)


def _merge(held: bytes | None, write: Write) -> bytes:
    patch = given_text(write)
    if not (write.value or b"").startswith(b"{"):
        raise CommandError(b"`merge` takes an object; use `set` to replace the value")
    if held is None:
        raise CommandError(b"there is no such key", ErrorKind.NOT_FOUND)
    return merge(to_json(held), patch)


def _increment(held: bytes | None, write: Write) -> bytes:
    conventions = CONVENTIONS[write.source]
    lowest, highest = conventions.sums
    number = 0 if held is None else whole_number(held, lowest, highest)
    if number is None or not lowest <= number + write.by <= highest:
        raise CommandError(conventions.no_sum)
    return b"%d" % (number + write.by)


KINDS: Final = {
    "set": WriteKind(Action.WRITE, _set, "Sets a key.", replaces=True),
    "merge": WriteKind(Action.WRITE, _merge, "Sets fields of an object (RFC 7396)."),
    "increment": WriteKind(
        right=Action.INCREMENT,
        compute=_increment,
        help="Adds to an integer.",
        takes="key [by]",
        accumulates=True,
        shows_value=True,
    ),
    "remove": WriteKind(
        right=Action.REMOVE,
        compute=None,
        help="Removes a key, or keys of a pattern.",
        takes="[key] [pattern]",
        replaces=True,
    ),
    "check": WriteKind(Action.READ, None, takes="key"),
}
"""The kinds of write, by name. The kind ``check`` changes nothing; it only adds a condition on a
key to a transaction."""


def add_methods(methods: dict[str, Method]) -> None:
    """Register a JSON-RPC method for each kind of write, and the ``transaction`` method."""
    for name, kind in KINDS.items():
        if kind.help:
            gives = "version value" if kind.shows_value else "version"
            methods[name] = write_method(name, kind.takes, gives, kind.help, kind.unused)
    methods["transaction"] = transaction_method({name: kind.unused for name, kind in KINDS.items()})
