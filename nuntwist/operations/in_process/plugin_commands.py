"""Registers the commands of plugins as operations, in both dialects and REST."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from msgspec import json, structs

from nuntwist.access.policy import UNRESTRICTED, Action
from nuntwist.database.json_values import key_of, stored_text, to_json
from nuntwist.errors import Error, StartError
from nuntwist.interfaces import ICommandProvider
from nuntwist.operations.common import selected
from nuntwist.operations.in_process.staged_writes import StagedWrites
from nuntwist.operations.plugin_types import Command
from nuntwist.operations.reads import Reads
from nuntwist.operations.writes.conventions import CONVENTIONS
from nuntwist.operations.writes.plan import Author
from nuntwist.operations.writes.validators import PluginCalls
from nuntwist.operations.writes.writer import Writer
from nuntwist.pipeline.registry import Registry
from nuntwist.protocol.calls.call import Needs, Operation
from nuntwist.protocol.calls.requests import Write
from nuntwist.protocol.calls.results import Written
from nuntwist.protocol.classic.commands import plugin_command
from nuntwist.protocol.jsonrpc.methods import plugin_method
from nuntwist.sessions.session import Session

_NAME: Final = re.compile(r"[a-z][a-z0-9-]{0,63}")
_ROUTES: Final = ("events", "hello", "key")
"""Names that plugins cannot use because REST and the TCP port reserve them."""


class _Context:
    """The :class:`nuntwist.plugins.CommandContext` of one call."""

    def __init__(self, session: Session, staged: StagedWrites, may_write: bool) -> None:
        self.principal = session.identity.principal
        self.database = selected(session).name.decode()
        self._staged = staged
        self._may_write = may_write

    def get(self, key: str, default: Any = None) -> Any:
        text = self._staged.text_of(key_of(key))
        return default if text is None else json.decode(text)

    def set(self, key: str, value: Any, ttl_ms: int | None = None, keep_ttl: bool = False) -> None:
        if ttl_ms is not None and type(ttl_ms) is not int:
            raise TypeError("ttl_ms is a whole number")
        text = to_json(stored_text(value))
        self._add(Write("json", "set", key.encode(), text, ttl_ms=ttl_ms, keep_ttl=keep_ttl))

    def remove(self, key: str) -> None:
        self._add(Write("json", "remove", key.encode()))

    def require(self, action: str, key: str) -> None:
        self._staged.require(action, key)

    def _add(self, write: Write) -> None:
        if not self._may_write:
            raise TypeError("a command with the right r cannot write")
        self._staged.add(write)


@dataclass(eq=False)
class PluginCommands:
    """Adds the commands of plugins to a registry, and runs them."""

    registry: Registry
    reads: Reads
    writer: Writer
    calls: PluginCalls

    def add(self, provider: ICommandProvider) -> None:
        """Add the commands of a plugin.

        :raise StartError: if a command's name is taken or malformed, or its right is unknown.
        """
        registry = self.registry
        for command in provider.commands:
            name = command.name
            about = f"The command {command.name!r} of the plugin {provider.name}"
            if not _NAME.fullmatch(name):
                raise StartError(f"{about} needs a name of lower-case letters, digits and hyphens.")
            if name in registry.methods or name.encode() in registry.commands or name in _ROUTES:
                raise StartError(f"{about} has a name that is taken.")
            if command.right not in ("r", "w", "i", "x"):
                raise StartError(f"{about} needs one of the rights r, w, i and x.")
            writing = f"plugin {name}"
            right = Action(command.right.encode())
            plain = f"reading {writing}" if right is Action.READ else writing
            run = partial(self._run, provider.name, command)
            for operation in (plain, writing):
                writes = operation == writing
                registry.operations[operation] = Operation(
                    run, Needs.DATABASE, right, writes, sets_index=True
                )
            registry.commands[name.encode()] = plugin_command(name, plain, command.help)
            registry.methods[name] = plugin_method(name, plain, writing, command.help)

    def _run(
        self,
        plugin: str,
        command: Command,
        session: Session,
        key: bytes,
        value: bytes | None,
        dialect: bytes,
    ) -> Written | Error:
        author = Author.of(session)
        if command.trusted:
            author = structs.replace(author, policy=UNRESTRICTED)
        staged = StagedWrites(self.reads, session, author)
        stored = CONVENTIONS["json" if dialect == b"json" else "classic"].stored
        given = None if value is None else json.decode(to_json(stored(value)))
        context = _Context(session, staged, may_write=command.right != "r")
        returned = self.calls.call(plugin, command.run, context, key.decode(), given)
        text = None if returned is None else self.calls.call(plugin, stored_text, returned)
        return staged.apply(self.writer, text)
