"""Generates example requests for every operation of a registry, in both dialects (classic text
commands and JSON-RPC).

Argument values are chosen by the arguments' names, so a new command or method gets an example
automatically. An argument whose name is not listed here gets the string ``k/1``. The operation may
reject that value, but the example still exercises the dispatcher's checks, which run first.
"""

import inspect
import json
from dataclasses import dataclass
from typing import Any, Final

from nuntwist.core.pipeline.registry import Registry
from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.protocol.classic import parser as classic
from nuntwist.core.protocol.classic.commands import ArgumentKind, ClassicCommand
from nuntwist.core.protocol.jsonrpc import parser as jsonrpc
from nuntwist.core.protocol.jsonrpc.methods import Method

DATABASE: Final = "@database"
"""The placeholder for the database's name in the text of an example."""
KEY: Final = "k/1"
TOKEN: Final = "tok"
USER: Final = "ann"

_WORDS: Final = {
    "DB": DATABASE,
    "DB|DB": DATABASE,
    "KEY": KEY,
    "NAME": USER,
    "VALUE": "5",
    "TOKEN": TOKEN,
    "USER_OR_TOKEN": TOKEN,
    "keep|close": "keep",
    "LIST": "r k/*",
    "KEYS": "s" * 32,
    "MODE": "new",
    "WHAT": "alive",
    "CONCERN": "local",
    "ADDRESS": "nowhere:3014",
    "URLS": "wss://nowhere",
    "LINK": "all",
}
_PARAMETERS: Final[dict[str, Any]] = {
    "database": DATABASE,
    "value": {"n": 1},
    "action": "read",
    "id": 0,
    "size": 1,
    "operations": [{"key": KEY, "value": 1}],
    "text": '[keys."k/{n}"]\nlist = "anyone"',
}
_MORE_COMMANDS: Final = (
    f"create-db {DATABASE}-new {TOKEN}",
    "set $$secret 1",
    "increment n",
    "watch k/*",
    "debug list-dbs json",
    "no-such-command",
)
_MORE_METHODS: Final[tuple[tuple[str, dict[str, Any]], ...]] = (
    ("login", {"database": DATABASE, "user": "nun", "token": "nun-pwd"}),
    ("get", {"key": KEY}),
    ("get", {"pattern": "k/*"}),
    ("get", {"pattern": "k/*", "count": True}),
    ("get", {"pattern": "k/*", "order_by": ".", "limit": 2}),
    ("get", {"pattern": "*", "shallow": True}),
    ("watch", {"patterns": ["k/*"]}),
    ("watch", {"query": {"pattern": "k/*", "limit": 2}}),
    ("unwatch", {"patterns": ["k/*"]}),
    ("increment", {"key": "n"}),
    ("remove", {"key": KEY}),
    ("remove", {"pattern": "k/*"}),
    ("call", {"name": "count_up"}),
    ("call", {"name": "count_up", "once": 1}),
    ("read_call", {"name": "first"}),
    ("watch", {"call": {"name": "first"}}),
    ("cancel_upload", {"url": f"/v1/files/d/{'1' * 32}?ticket={'1' * 32}"}),
    ("file_url", {"key": "photo"}),
    ("set_rules", {"text": None}),
    ("command", {"text": f"get {KEY}"}),
    ("command", {"text": f"set {KEY} 5"}),
)
"""Requests whose optional arguments select a different operation or code path."""


@dataclass(frozen=True)
class Example:
    """One request.

    :ivar operation: the name of the operation that it calls.
    :ivar text: a classic command, or a message of the JSON dialect with the id 0.
    :ivar arguments: the arguments of an internal operation, which no dialect exposes; else None.
    """

    operation: str
    text: str
    arguments: tuple[object, ...] | None = None

    @property
    def is_json(self) -> bool:
        """Whether the example needs a session of the JSON dialect."""
        return self.text.startswith("{") or self.arguments is not None

    def call(self) -> Call:
        """Return the call for an internal operation, which no dialect exposes."""
        return Call(self.operation, self.arguments or (), id=b"0")


def examples_of(registry: Registry) -> list[Example]:
    """Return at least one example of each operation, command and method."""
    lines = [*map(_line, dict.fromkeys(registry.commands.values())), *_MORE_COMMANDS]
    found = [
        Example(classic.parse(line.encode(), registry.commands).operation, line) for line in lines
    ]
    requests = [(name, _parameters(method)) for name, method in registry.methods.items()]
    # With a ``once`` parameter, a plugin command runs as a different operation, so that variant
    # needs its own example.
    requests += [
        (name, {**given, "once": 1})
        for name, given in requests
        if "once" in registry.methods[name].params.__struct_fields__
    ]
    for name, given in (*requests, *_MORE_METHODS):
        text = json.dumps({"id": 0, "method": name, "params": given})
        call = jsonrpc.parse(text.encode(), registry.methods, registry.commands)
        found.append(Example(call.operation, text))
    for name in sorted(registry.operations.keys() - {one.operation for one in found}):
        _, *parameters = inspect.signature(registry.operations[name].run).parameters.values()
        arguments = tuple(
            1 if parameter.annotation is int else KEY.encode()
            for parameter in parameters
            if parameter.default is parameter.empty
        )
        found.append(Example(name, name, arguments))
    return found


def _line(command: ClassicCommand) -> str:
    words = [
        "1"
        if argument.kind in (ArgumentKind.NUMBER, ArgumentKind.VERSION)
        else _WORDS.get(argument.name, KEY)
        for argument in command.arguments
        if argument.default is None or argument.name == "VALUE"
    ]
    return " ".join([command.word, *words])


def _parameters(method: Method) -> dict[str, Any]:
    required = [name for name in method.takes.split() if not name.startswith("[")]
    return {name: _PARAMETERS.get(name, KEY) for name in required}
