"""The query functions under test, and their values according to plain dictionaries."""

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from msgspec import structs

from nuntwist.app import App, Id, QueryContext, Refused
from nuntwist.base.log_entry import CREATE_DATABASE, NAME_DATABASE, REMOVE, SET, LogEntry
from nuntwist.model.database import RULES_KEY
from tests.support.models.queries import expected

APP: Final = App("d")
Position = tuple[int, int]
"""The number of an epoch, and a log index."""


@APP.query
def follow(context: QueryContext, number: int) -> Any:
    """Read keys that depend on the values of other keys, and may be absent."""
    first = context.get(f"items/{number}")
    return [first, first and context.get(f"items/{first['next']}")]


@APP.query(shared="items/*")
def top(context: QueryContext, number: int) -> Any:
    items = context.query("items/*", order_by="rank", limit=1 + number, reverse=number == 1)
    return [[key, item, context.get(f"items/{item['next']}")] for key, item in items.items()]


@APP.query(shared="items/*")
def tagged(context: QueryContext, number: int) -> Any:
    return list(context.query("items/*", where={"tags[]": number}, limit=2).values())


@APP.query
def mine(context: QueryContext, number: int) -> Any:
    return context.count("items/*", where={"by": context.user}, order_by="rank", to=number + 2)


@APP.query
def room(context: QueryContext, name: Id) -> Any:
    context.require("read", f"rooms/{name}")
    return context.user


def rules(folder: str) -> str:
    """Return rules by which the keys in ``folder`` give the right to read a room."""
    functions = [
        f'[functions.{name}]\ncall = "anyone"\nrate = "999/second"' for name in APP.queries
    ]
    keys = f"""
        [keys."items/{{id}}"]
        list = "anyone"
        write = "anyone"
        [keys."rooms/{{name}}"]
        read = "exists {folder}/{{name}}/{{me}}"
    """
    return "\n".join([*functions, keys])


@dataclass
class _Context:
    """Stands in for ``QueryContext``, and shares no code with it."""

    data: dict[str, Any]
    user: str

    def get(self, key: str) -> Any:
        return self.data.get(key)

    def query(self, pattern: str, **options: Any) -> Any:
        return dict(expected(self.data, {"pattern": pattern, **options})[: options["limit"]])

    def count(self, pattern: str, **options: Any) -> Any:
        return expected(self.data, {"pattern": pattern, "count": True, **options})

    def require(self, action: str, key: str) -> None:
        folder = "members" if "members" in self.data[RULES_KEY.decode()] else "guests"
        if f"{key.replace('rooms', folder)}/{self.user}" not in self.data:
            raise Refused("not a member")


@dataclass(frozen=True)
class _State:
    """The data after a log entry. A restore fills another database, and then names it ``d``."""

    parent: Position
    databases: dict[int, dict[str, Any]]
    current: int


class History:
    """The state at each position that any primary has logged, even if it was rolled back.

    :ivar written_at: the log index at which each value was first written, by its ``serial``.
    """

    def __init__(self) -> None:
        self.states: dict[Position, _State] = {}
        self.written_at: dict[int, int] = {}

    def record(self, parent: Position, epoch: int, entries: Sequence[LogEntry]) -> None:
        """Add the log entries that follow the position ``parent``."""
        for entry in entries:
            text, _, index, _, kind, database, key = structs.astuple(entry)
            before = self.states[parent] if index > 1 else _State(parent, {}, 0)
            data = dict(before.databases.get(database, {}))
            if kind == REMOVE:
                data.pop(key.decode(), None)
            elif kind == SET and text and (key == RULES_KEY or not key.startswith(b"$")):
                value = data[key.decode()] = json.loads(text)
                if key.startswith(b"items/"):
                    self.written_at.setdefault(value["serial"], index)
            is_named = kind in (CREATE_DATABASE, NAME_DATABASE) and key == b"d"
            current = database if is_named else before.current
            self.states[epoch, index] = _State(parent, before.databases | {database: data}, current)
            parent = epoch, index

    def ancestors(self, position: Position) -> Iterator[Position]:
        """Yield a position, and all that precede it in its log."""
        while position in self.states:
            yield position
            position = self.states[position].parent

    def value(self, position: Position, user: str, call: dict[str, Any]) -> Any:
        """Return the result of a query function at a position, or the kind of its error."""
        state = self.states[position]
        context = _Context(state.databases[state.current], user)
        try:
            return APP.queries[call["name"]].function(context, **call["args"])
        except Refused:
            return "forbidden"
