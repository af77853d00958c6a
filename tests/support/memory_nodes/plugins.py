"""Small plugins for tests, and helpers that start in-memory nodes with them."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from zope.interface import implementer

from nuntwist.app import App, Context, QueryContext
from nuntwist.interfaces import IChangeListener, ICommandProvider, IWriteValidator
from nuntwist.plugins import Changes, Command, CommandContext, ProposedWrite, Refused
from nuntwist.testing import HeapClock, MemoryNode
from tests.support.memory_sets.memory_set import MemorySet


def append(context: CommandContext, key: str, value: Any) -> int:
    items = [*context.get(key, []), value]
    context.set(key, items)
    return len(items)


APPEND = Command("append", append, "w", "Appends to a list.")
LENGTH = Command("length", lambda context, key, _: len(context.get(key, [])), "r", "Counts.")


@implementer(ICommandProvider)
class Commands:
    name = "commands"

    def __init__(self, *commands: Command) -> None:
        self.commands = commands or (APPEND, LENGTH)


def refuse_bad(write: ProposedWrite) -> None:
    if "bad" in str(write.new):
        raise Refused("that is bad")


@implementer(IWriteValidator)
class Validator:
    name, database, patterns = "validator", "d", ("*",)

    def __init__(self, validate: Callable[[ProposedWrite], Any] = refuse_bad, **given: Any) -> None:
        vars(self).update(given, validate=validate)


@implementer(IChangeListener)
class Listener:
    """A listener that records changes in ``notifications``, and returns the result of calling
    ``then``."""

    name, database, patterns, primary_only = "listener", "d", ("a*",), False
    stored: str | None = None

    def __init__(self, **given: Any) -> None:
        self.notifications: list[Changes] = []
        self.then: Callable[[], Any] = lambda: None
        vars(self).update(given)

    def position(self, db: Any) -> str | None:
        return self.stored

    def changed(self, db: Any, changes: Changes) -> Any:
        self.notifications.append(changes)
        return self.then()

    def taken(self) -> list[tuple[dict[str, Any], list[str], bool]]:
        """Return and clear the recorded changes, each as (values, removed keys, reset)."""
        notifications, self.notifications = self.notifications, []
        return [
            (notification.values, notification.removed, notification.reset)
            for notification in notifications
        ]


def result(clock: HeapClock, request: Deferred[Any], seconds: float = 0.1) -> Any:
    """Let time pass, and return the result of a request or raise its exception."""
    results: list[Any] = []
    request.addBoth(results.append)
    clock.advance(seconds)
    (found,) = results
    return found.raiseException() if isinstance(found, Failure) else found


def count_up(context: Context) -> None:
    context.set("calls", context.get("calls", 0) + 1)


def first(context: QueryContext) -> Any:
    return context.get("k/1")


def _app_of(database: str) -> App:
    app = App(database)
    app.transaction(count_up)
    app.query(first)
    return app


APPS = [_app_of(f"d{suffix}") for suffix in ("", *range(100))]
"""One application for each of the databases ``d`` and ``d0`` to ``d99``. Each has the server
functions ``count_up`` and ``first``."""


def node_with(*plugins: object, **options: Any) -> MemoryNode:
    """Return a node that has the database ``d`` with the token ``tok``."""
    node = MemoryNode(plugins=plugins, **options)
    node.admin("create-db d tok").close()
    node.clock.advance(0.5)
    return node


def set_with(plugins: Callable[[int], list[Any]]) -> MemorySet:
    """Return a running replica set of three nodes that has the database ``d``."""
    nodes = MemorySet(plugins=plugins)
    nodes.run(10)
    assert result(nodes.clock, nodes.nodes[nodes.secondaries()[0]].database("d").create("tok"), 1)
    return nodes
