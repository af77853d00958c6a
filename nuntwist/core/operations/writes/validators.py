"""Runs the write validators of plugins."""

from collections.abc import Callable
from typing import Final

from nuntwist.core.operations.plugin_calls import PluginCalls
from nuntwist.core.operations.writes.plan import ValidatorTime
from nuntwist.core.protocol.calls.requests import Write
from nuntwist.errors import CommandError, Error, ErrorKind
from nuntwist.interfaces import IWriteValidator
from nuntwist.model.access.policy import Principal
from nuntwist.model.database import StoredDatabase
from nuntwist.model.plugin_arguments.proposed_write import ProposedWrite

_TOO_SLOW: Final = b"validators may take %g s for all writes of a request: write fewer keys at once"


class _Selected:
    """A validator, with its database and its patterns as bytes."""

    def __init__(self, validator: IWriteValidator) -> None:
        self.validator = validator
        self.database: bytes = (validator.database or "").encode()
        patterns = [pattern.encode() for pattern in validator.patterns]
        self._keys = {pattern for pattern in patterns if not pattern.endswith(b"*")}
        self._prefixes = tuple(pattern[:-1] for pattern in patterns if pattern.endswith(b"*"))

    def validate(self, write: ProposedWrite) -> None:
        # A validator that returns False or a new value expects an effect, so fail instead of
        # silently allowing the write.
        validate: Callable[[ProposedWrite], object] = self.validator.validate
        if validate(write) is not None:
            raise TypeError("a validator returns nothing: raise Refused, or call write.replace")

    def covers(self, database: bytes, key: bytes) -> bool:
        is_here = self.database in (b"", database)
        return is_here and (key in self._keys or key.startswith(self._prefixes))


class Validators:
    """The validators of a node, in the order of their plugins."""

    def __init__(self, calls: PluginCalls) -> None:
        self.databases: set[bytes] = set()
        self._selected: list[_Selected] = []
        self._calls = calls

    def add(self, validator: IWriteValidator) -> None:
        """Add a validator, which runs after the earlier ones. Call this before recovery."""
        selected = _Selected(validator)
        self._selected.append(selected)
        self.databases.add(selected.database)

    def run(
        self,
        principal: Principal,
        database: StoredDatabase,
        asked: Write,
        held: bytes | None,
        value: bytes | None,
        time: ValidatorTime,
    ) -> bytes | None:
        """Run the validators that cover a key. ``$admin`` and ``$$`` keys are never validated.

        :param held: the stored text of the key; None if it has none.
        :param value: the text to store; None for a removal.
        :return: the text to store, which a validator may have replaced.
        :raise CommandError: if a validator refuses the write or fails, or no time is left.
        """
        key = asked.key
        if not self._selected or key[:2] == b"$$" or database.name[:1] == b"$":
            return value
        covering = [selected for selected in self._selected if selected.covers(database.name, key)]
        if not covering:
            return value
        self._check_time(time)
        name = database.name.decode()
        text = key.decode("utf-8", "replace")
        began = self._calls.clock.seconds()
        try:
            for selected in covering:
                write = ProposedWrite(
                    principal, name, text, held, value, asked.ttl_ms, asked.ephemeral
                )
                self._calls.call(selected.validator.name, selected.validate, write)
                value = write.text
        finally:
            time.used += self._calls.clock.seconds() - began
        return value

    def _check_time(self, time: ValidatorTime) -> None:
        limit = min(time.limit, self._calls.time_limit.seconds)
        if time.used > limit:
            time.refusal = Error(
                ErrorKind.TOO_LARGE, _TOO_SLOW % limit, limit="NUN_FUNCTION_TIMEOUT"
            )
            raise CommandError(time.refusal)
