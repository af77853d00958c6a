"""Registers the commands of plugins as operations, in both dialects and REST."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from msgspec import json, structs

from nuntwist.access.policy import UNRESTRICTED, Action, Policy
from nuntwist.access.rules.visitor_policy import Attempt, VisitorPolicy, rule_error
from nuntwist.base.log_entry import VALUE
from nuntwist.database.json_values import key_of, stored_text, to_json
from nuntwist.errors import DENIED, CommandError, Error, StartError
from nuntwist.interfaces import ICommandProvider
from nuntwist.operations.common import selected
from nuntwist.operations.plugin_types import Command, Refused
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
_RIGHTS: Final = {
    "read": Action.READ,
    "create": Action.WRITE,
    "update": Action.WRITE,
    "set": Action.WRITE,
    "delete": Action.REMOVE,
}
"""The actions of ``context.require``, with the right that each needs in a permission list."""


class _Context:
    """The :class:`nuntwist.plugins.CommandContext` of one call. Writes are collected here, and
    applied atomically after the command returns."""

    def __init__(self, reads: Reads, session: Session, policy: Policy, may_write: bool) -> None:
        self.principal = session.identity.principal
        self.database = selected(session).name.decode()
        self.writes: dict[str, Write] = {}
        self._reads = reads
        self._session = session
        self._policy = policy
        self._may_write = may_write

    def get(self, key: str, default: Any = None) -> Any:
        if key in self.writes:
            text = self.writes[key].value
        else:
            self._policy.check(Action.READ, key_of(key))
            entry = self._reads.get(self._session, key.encode())
            text = None if entry is None else to_json(entry[VALUE] or b"")
        return default if text is None else json.decode(text)

    def set(self, key: str, value: Any, ttl_ms: int | None = None, keep_ttl: bool = False) -> None:
        if ttl_ms is not None and type(ttl_ms) is not int:
            raise TypeError("ttl_ms is a whole number")
        text = to_json(stored_text(value))
        self._add(key, Write("json", "set", key.encode(), text, ttl_ms=ttl_ms, keep_ttl=keep_ttl))

    def remove(self, key: str) -> None:
        self._add(key, Write("json", "remove", key.encode()))

    def require(self, action: str, key: str) -> None:
        if action not in _RIGHTS:
            raise ValueError(f"the action must be one of {', '.join(_RIGHTS)}")
        policy = self._session.identity.policy
        name = key_of(key)
        policy.check(_RIGHTS[action], name)
        # The answer may reveal whether the key exists, so it must wait as that of a read does.
        self._reads.get(self._session, name)
        exists = selected(self._session).value(name) is not None
        is_allowed = action != ("create" if exists else "update")
        if not is_allowed and policy.allows(Action.READ, name):
            if exists:
                raise Refused("the key exists already", "conflict")
            raise Refused("the key does not exist", "not_found")
        if isinstance(policy, VisitorPolicy) and action != "read":
            # Lifetimes are left out: the command decides them.
            attempt = Attempt(name, action == "delete", keeps_lifetime=True, is_ephemeral=True)
            if not (is_allowed and policy.check_write(attempt)):
                raise CommandError(rule_error(policy.rules.of_key(name), "write"))
        elif not is_allowed:
            raise CommandError(DENIED)

    def _add(self, key: str, write: Write) -> None:
        if not self._may_write:
            raise TypeError("a command with the right r cannot write")
        self.writes[key] = write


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
        stored = CONVENTIONS["json" if dialect == b"json" else "classic"].stored
        given = None if value is None else json.decode(to_json(stored(value)))
        context = _Context(self.reads, session, author.policy, command.right != "r")
        returned = self.calls.call(plugin, command.run, context, key.decode(), given)
        text = None if returned is None else self.calls.call(plugin, stored_text, returned)
        self.writer.check_size(text)
        result = self.writer.write(author, selected(session), list(context.writes.values()))
        if isinstance(result, Error):
            return structs.replace(result, index=None)
        return Written(result.version, () if text is None else (to_json(text).decode(),))
