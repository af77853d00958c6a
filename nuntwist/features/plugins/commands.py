"""Registers the commands of plugins as operations, in both dialects and REST."""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Literal

from msgspec import json, structs

from nuntwist.core.operations.common import selected
from nuntwist.core.operations.plugin_calls import PluginCalls
from nuntwist.core.operations.reads import Reads
from nuntwist.core.operations.writes.conventions import CONVENTIONS
from nuntwist.core.operations.writes.plan import Author
from nuntwist.core.operations.writes.writer import Writer
from nuntwist.core.pipeline.registry import PLUGIN_OPERATION, Registry
from nuntwist.core.protocol.calls.call import DeclaredOperation, Needs
from nuntwist.core.protocol.calls.results import Written
from nuntwist.core.protocol.classic.commands import plugin_command
from nuntwist.core.protocol.jsonrpc.methods import plugin_method
from nuntwist.core.sessions.session import Session
from nuntwist.errors import Error, StartError
from nuntwist.features.plugins.context.context import Context
from nuntwist.features.plugins.context.staged_writes import StagedWrites
from nuntwist.interfaces import IApplication, ICommandProvider
from nuntwist.model.access.policy import UNRESTRICTED, Action
from nuntwist.model.json_values import to_json
from nuntwist.model.plugin_arguments.proposed_write import text_of_plugin_value

_NAME: Final = re.compile(r"[a-z][a-z0-9-]{0,63}")
_ROUTES: Final = ("events", "hello", "key")
"""Names that plugins cannot use because REST and the TCP port reserve them."""


@dataclass(frozen=True)
class Command:
    """A command of a plugin. Each takes a key and, optionally, a value.

    The text that a classic client sends is read as JSON if possible, so ``5`` arrives as a number.
    A client cannot make a command part of a larger transaction. The limits of a transaction
    function apply, but those on reads and bytes count only ``query``, ``count`` and
    ``remove_matching``. If a request is retried after a failover, a result of over 20 KiB is not
    sent again.

    :ivar name: a word of lower-case letters, digits and hyphens.
    :ivar run: is called with a :class:`~nuntwist.app.Context`, the key, and the value or None. It
        returns a value for the client, or None. It runs on the primary, and must not wait.
    :ivar right: the letter of the right that the client needs on the key, as in a permission list.
        A command with ``r`` cannot write, and runs on the node that the client is connected to,
        unless the request has a sequence number (``once``).
    :ivar help: one sentence, for ``help`` and the OpenAPI description.
    :ivar trusted: whether the context may use all keys. Otherwise each read and write is checked
        against the client's rights. A visitor under access rules passes the check for ``w`` or
        ``i`` if the rules allow either creating or updating the key, so a trusted command must call
        ``context.require`` before it writes. A client with that right can also write the key
        directly; docs/reference/plugins.md shows how to prevent that.
    """

    name: str
    run: Callable[[Context, str, Any], Any]
    right: Literal["r", "w", "i", "x"]
    help: str
    trusted: bool = False


@dataclass(eq=False)
class PluginCommands:
    """Adds the commands of plugins to a registry, and runs them.

    :ivar apps: the applications whose jobs a command may schedule, by the name of their database.
    """

    registry: Registry
    reads: Reads
    writer: Writer
    calls: PluginCalls
    apps: Mapping[bytes, IApplication]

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
            writing = PLUGIN_OPERATION + name
            right = Action(command.right.encode())
            plain = f"reading {writing}" if right is Action.READ else writing
            run = partial(self._run, provider.name, command)
            for operation in (plain, writing):
                writes = operation == writing
                registry.operations[operation] = DeclaredOperation(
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
        staged = StagedWrites(self.reads, session, author, may_write=command.right != "r")
        stored = CONVENTIONS["json" if dialect == b"json" else "classic"].stored
        given = None if value is None else json.decode(to_json(stored(value)))
        app = self.apps.get(selected(session).name)
        context = Context(
            self.reads,
            session,
            staged,
            self.writer.validators,
            jobs=app.jobs if app else {},
            is_command=True,
        )
        returned = self.calls.call(plugin, command.run, context, key.decode(), given)
        text = None if returned is None else self.calls.call(plugin, text_of_plugin_value, returned)
        return staged.apply(self.writer, text)
