"""Every option of every call changes its outcome, or is refused.

The cases are generated from the signatures. A new call or option fails until it has samples here.
"""

import inspect
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, get_args

import pytest

from nuntwist.app import App, Context, QueryContext
from nuntwist.client import NuntwistError, Timeout, WriteTimeout
from nuntwist.client.calls import options as options_module
from nuntwist.client.database import Database
from nuntwist.core.operations.writes.write_kinds import KINDS
from nuntwist.model.database import JOB_PREFIX
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.memory_client import MemoryDatabase, memory_admin

RULES = """
[keys."items/{id}"]
file = {}
owner = "by"
write = "anyone"
require = "new.rank < 100"
"""


@dataclass
class Item:
    rank: int = 0


ARGUMENTS: dict[str, tuple[object, ...]] = {
    "add": ("items/", {"rank": 9}),
    "call": ("echo",),
    "command": ("get number",),
    "count": ("items/*",),
    "expires_at": ("items/a",),
    "file_url": ("items/a",),
    "get": ("items/a",),
    "get_many": (["items/a"],),
    "get_versioned": ("items/a",),
    "increment": ("number",),
    "listen": ("items/*",),
    "merge": ("items/a", {"rank": 9}),
    "open_file": ("items/a",),
    "publish": ("items/a", 1),
    "query": ("items/*",),
    "read_call": ("look",),
    "remove": ("items/a",),
    "remove_matching": ("items/*",),
    "require": ("set", "items/a"),
    "schedule": ("work",),
    "set": ("items/a", {"rank": 9}),
    "set_many": ({"items/a": {"rank": 9}},),
    "transaction": ([{"key": "number", "value": 1}],),
    "update": ("items/a", lambda value: {"seen": repr(value)}),
    "upload": ("items/a", b"content"),
    "watch": ("items/*",),
    "watch_call": ("look",),
}
"""The required arguments of each call."""
FLAGS = ("conditions_only", "count", "ephemeral", "if_exists", "keep_ttl", "reverse", "shallow")
SAMPLES: dict[str, tuple[object, object]] = {
    **dict.fromkeys(FLAGS, (True, False)),
    "args": ({"rank": 1}, {"rank": 2}),
    "by": (2, 3),
    "default": (1, 2),
    "equal": (1, 7),
    "from_": (1, 3),
    "key": ("one", "two"),
    "limit": (1, 2),
    "name": ("one", "two"),
    "on_progress": (lambda *_: None, lambda *_: 1 / 0),
    "order_by": ("rank", "other"),
    "owner": ("signed:ada", "signed:bob"),
    "timeout": (2, 4),
    "to": (1, 3),
    "ttl_ms": (1_000_000, 2_000_000),
    "type": (Item, None),
    "value": ({"rank": 7}, {"rank": 8}),
    "where": ({"rank": 1}, {"rank": 7}),
    "call.key": ("one", None),
    "schedule.after": (1_000, 2_000),
    "upload.type": ("image/png", "text/plain"),
}
"""Two values of each option. Versions, cursors and positions come from the node instead."""


def options_of(function: Callable[..., object]) -> Iterator[str]:
    for name, parameter in inspect.signature(function).parameters.items():
        if parameter.kind is parameter.VAR_KEYWORD:
            (declared,) = get_args(parameter.annotation)
            yield from declared.__annotations__
        elif parameter.default is not parameter.empty:
            yield name


def cases() -> Iterator[tuple[str, str, str]]:
    for surface, calls in (("client", Database), ("context", Context)):
        for call, function in inspect.getmembers(calls, inspect.isfunction):
            if not call.startswith("_"):
                yield from ((surface, call, option) for option in options_of(function))
    fields = sorted(options_module.Operation.__optional_keys__ - {"op"})
    yield from (("operation", kind, field) for kind in KINDS for field in fields)


class Trial:
    """One call on a new node, whose keys have TTLs."""

    def __init__(self) -> None:
        app = App(database="board")
        self.in_context: Callable[[Context], object] = repr

        @app.transaction
        def run(context: Context) -> str:
            return repr(self.in_context(context))

        @app.transaction
        def echo(context: Context, rank: int = 0) -> Item:
            return Item(rank)

        @app.query
        def look(context: QueryContext, rank: int = 0) -> Item:
            return Item(rank)

        @app.job
        async def work(db: Any, rank: int = 0) -> None:
            await db.set("worked", rank)

        self.node = MemoryNode(plugins=[app])
        self.node.admin("create-db board tok")
        memory_admin(self.node).set_rules("board", RULES)
        self.db: Any = MemoryDatabase(self.node)
        items = {"items/a": {"rank": 2}, "items/b": {"rank": 1}, "items/c/d": {"rank": 3}}
        self.db.set_many({**items, "number": 1}, ttl_ms=5_000_000)

    def samples(self, call: str, option: str, key: object) -> tuple[object, object]:
        if option == "if_version":
            return self.db.get_versioned(key).version, "1-1"
        if option == "after" and call != "schedule":
            return self.db.query("items/*", limit=1).next, None
        if option == "since":
            with self.db.watch("items/*") as stream:
                return next(stream).position, None
        return SAMPLES.get(f"{call}.{option}") or SAMPLES[option]

    def run(self, surface: str, call: str, option: str, sample: int) -> str:
        arguments = ARGUMENTS["get" if call == "check" else call]
        options = {option: self.samples(call, option, arguments[0])[sample]}
        if option == "default":
            arguments = ("missing", *arguments[1:])
        elif option in ("equal", "from_", "to"):
            options["order_by"] = "rank"
        elif option == "order_by":
            options["from_"] = 2
        elif option == "timeout":
            self.db.driver.cut()
        if call == "schedule":
            options.setdefault("after", 100)
        if call == "watch" and option not in ("count", "since"):
            options.setdefault("limit", 9)
        try:
            result = self.call(surface, call, arguments, options)
        except Timeout, WriteTimeout:
            return f"timed out at {self.node.clock.seconds():.0f}"
        except (NuntwistError, ZeroDivisionError) as error:
            return f"refused: {error}"
        return f"{result!r} {self._state()}"

    def call(self, surface: str, call: str, arguments: Any, options: dict[str, object]) -> object:
        if surface == "operation":
            fields = dict(zip(("key", "value"), arguments, strict=False))
            return self.db.transaction([{"op": call, **fields, **options}])
        if surface == "context":
            self.in_context = lambda context: getattr(context, call)(*arguments, **options)
            return self.db.call("run")
        result = getattr(self.db, call)(*arguments, **options)
        if call == "listen":
            MemoryDatabase(self.node).publish("items/a", {"rank": 1})
        if call in ("listen", "watch_call"):
            return next(result).value
        return dict(next(result)) if call == "watch" else result

    def _state(self) -> list[object]:
        self.node.clock.advance(1)
        database = self.node.core.catalogue.by_name[b"board"]
        state: list[object] = []
        for key in sorted(key for shard in database.shards for key in shard):
            if not key.startswith(b"$") or key.startswith(JOB_PREFIX):
                lifetime = database.lifetimes.of(database.find(key))
                state += (
                    key,
                    database.value(key),
                    lifetime and (lifetime.expires, not lifetime.owner),
                )
        return state


@pytest.mark.parametrize(("surface", "call", "option"), list(cases()))
def test_an_option_changes_the_outcome_or_is_refused(surface: str, call: str, option: str) -> None:
    outcomes = [Trial().run(surface, call, option, sample) for sample in (0, 0, 1)]
    # Generated keys and ids differ by chance.
    first, repeated, other = (re.sub(r"[\w-]{16,}", "ID", outcome) for outcome in outcomes)
    assert first == repeated
    is_refused = first.startswith("refused") and re.search("takes (no|only) `", first)
    assert first != other or is_refused


@pytest.mark.parametrize("surface", ["client", "context", "operation"])
@pytest.mark.parametrize("keep_ttl", [None, True, False])
def test_only_an_explicit_false_clears_the_ttl_of_a_merge(surface: str, keep_ttl: bool) -> None:
    trial = Trial()
    trial.call(surface, "merge", ("items/a", {"rank": 2}), {"keep_ttl": keep_ttl})
    lifetimes = trial.node.core.catalogue.by_name[b"board"].lifetimes
    assert (b"items/a" in lifetimes.by_key) == (keep_ttl is not False)
