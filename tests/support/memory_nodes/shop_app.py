"""An in-memory node with a small application, for the tests of the clients of query functions."""

from typing import Any

from nuntwist.app import App, Context, QueryContext, Refused
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.memory_client import memory_admin

RULES = """
[auth]
claims = ["plan"]
banned = "exists bans/{me}"

[functions.viewer]
call = "role staff"

[functions.buy]
call = "role staff"
"""


def shop_app() -> App:
    """Return the application, for the database ``board``."""
    app = App(database="board")

    @app.query
    def total(context: QueryContext, count: int = 1, fee: int = 0) -> dict[str, int] | None:
        price = context.get("price")
        if price == 0:
            raise Refused("It is sold out.", "conflict")
        return None if price is None else {"amount": price * count + fee}

    @app.query
    def viewer(context: QueryContext) -> list[Any]:
        return [context.user, list(context.roles), context.claims]

    @app.transaction
    def buy(context: Context) -> list[Any]:
        context.set("buyer", context.user)
        return [context.user, list(context.roles), context.claims]

    return app


def shop_node() -> MemoryNode:
    """Return a node with the application, its database and its rules."""
    node = MemoryNode(plugins=[shop_app()])
    node.admin("create-db board tok")
    memory_admin(node).set_rules("board", RULES)
    return node
