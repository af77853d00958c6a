"""A chat whose rights come and go: by a membership, an open room, a ban and a superuser key."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from nuntwist.app import App, Id, QueryContext
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.rules import Site

RULES = """
[auth]
banned = "exists bans/{me}"
superusers = ["exists admins/{me}", "role staff"]

[keys."notes/{room}/{id}"]
list = ["exists members/{room}/{me}", "open of rooms/{room} is true"]

[keys."members/{room}/{user}"]
write = "{user}"

[functions.texts]
call = "anyone"
rate = "1000/second"

[functions.report]
call = "exists members/a/{me}"
"""


def chat() -> App:
    """Return the application, with a shared query function and a private one."""
    app = App(database="d")

    @app.query(shared="notes/{room}/*")
    def texts(context: QueryContext, room: Id) -> Any:
        return [context.get(f"notes/{room}/{number}") for number in range(3)]

    @app.query
    def report(context: QueryContext) -> Any:
        return context.get("notes/a/1")

    return app


def watch_params(kind: str, room: str) -> dict[str, Any]:
    """Return the parameters for watching a room by a pattern, key, live query or function."""
    return {
        "pattern": {"patterns": [f"notes/{room}/*"]},
        "key": {"patterns": [f"notes/{room}/1"]},
        "query": {"query": {"pattern": f"notes/{room}/*", "limit": 50}},
        "function": {"call": {"name": "texts", "args": {"room": room}}},
    }[kind]


KINDS = ("pattern", "key", "query", "function")


class Rooms(Site):
    """A node with the rules and the functions of the chat."""

    def __init__(self) -> None:
        super().__init__(RULES, MemoryNode(plugins=[chat()]))
        self.subscriptions = self.node.core.pipeline.subscriptions

    def remove(self, key: str) -> None:
        """Remove a key with the database's token."""
        self.back_end.call("remove", key=key)

    @contextmanager
    def one_iteration(self) -> Iterator[None]:
        """Let all requests of a ``with`` block arrive in the same reactor iteration."""
        vars(self.node)["settle"] = lambda: None
        try:
            yield
        finally:
            del vars(self.node)["settle"]
        self.node.settle()
