"""A frozen secondary forwards the first attempt of a call after its retry has had a response."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from nuntwist.client import Admin, Database, connect
from nuntwist.client.errors import Conflict
from tests.support.memory_nodes.signed_tokens import SECRET, signed
from tests.support.processes.harness import LIMIT, PASSWORD, USER, no_trace_of_trouble
from tests.support.processes.replica_set import Nodes

RULES = """
[functions.buy]
call = "anyone"
rate = "1000/minute"
"""
FUNCTIONS = """
from nuntwist.app import App, Refused

app = App()

@app.transaction
def buy(context, item: str) -> None:
    if context.get("sold_out"):
        raise Refused("It is sold out.", "conflict")
    context.set(f"orders/{item}", context.get(f"orders/{item}", 0) + 1)
"""


class Shop:
    """A replica set with the application.

    :ivar secondary: the node that the test freezes.
    """

    def __init__(self, nodes: Nodes) -> None:
        self.nodes = nodes
        self._urls = nodes.keep_http_ports()
        self.primary = nodes.form()
        self.secondary = (self.primary + 1) % 3
        commands = "create-db shop tok", "use-db shop tok", f"set-signing-keys keep {SECRET}"
        nodes.admin(self.primary, *commands).close()
        Admin(self._urls[self.primary], USER, PASSWORD).set_rules("shop", RULES)
        nodes.wait_until_equal()
        # A secondary's first write takes a further round trip, to open its forwarding session.
        with self.back_end(self.secondary) as db:
            db.set("sold_out", False)

    def back_end(self, place: int) -> Database:
        return connect(self._urls[place], "shop", token="tok", timeout=LIMIT)

    def visitor(self, *places: int) -> Database:
        token = signed(db="shop", permissions=None, exp=int(time.time()) + 3_600)
        return connect([self._urls[place] for place in places], "shop", token=token, timeout=60.0)

    def orders_after_thaw(self, item: str) -> object:
        """Resume the secondary, let it forward what it holds, and count the orders of an item."""
        self.nodes.go_on(self.secondary)
        self.nodes.wait_until_formed()
        self.nodes.wait_until_equal()
        # The secondary forwards this call after the late copy.
        with self.visitor(self.secondary) as visitor:
            visitor.call("buy", {"item": "last"})
        with self.back_end(self.secondary) as db:
            return db.get(f"orders/{item}") or 0


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    folder = tmp_path / "app"
    (folder / "public").mkdir(parents=True)
    (folder / "rules.toml").write_text(RULES)
    (folder / "functions.py").write_text(FUNCTIONS)
    settings = {"NUN_APP": str(folder), "NUN_APP_DB": "shop", "NUN_WRITE_CONCERN": "majority"}
    # With so little memory, a node saves the responses of only a few sessions of each visitor.
    with Nodes(tmp_path, size=3, direct=True, NUN_MAX_MEMORY="1MiB", **settings) as nodes:
        yield Shop(nodes)
        for process in nodes.processes:
            no_trace_of_trouble(process.log)


def test_a_refused_call_does_not_run_after_a_restart_of_the_primary(shop: Shop) -> None:
    with shop.back_end(shop.primary) as db, shop.visitor(shop.secondary, shop.primary) as visitor:
        db.set("sold_out", True)
        shop.nodes.pause(shop.secondary)
        with pytest.raises(Conflict, match="sold out"):
            visitor.call("buy", {"item": "hat"})
        shop.nodes.kill(shop.primary)
        shop.nodes.start(shop.primary)
        db.set("sold_out", False, timeout=60.0)
    assert shop.orders_after_thaw("hat") == 0


def test_an_acknowledged_call_does_not_run_again_after_its_session_was_evicted(shop: Shop) -> None:
    with shop.visitor(shop.secondary, shop.primary) as visitor:
        shop.nodes.pause(shop.secondary)
        visitor.call("buy", {"item": "hat"})
    for _ in range(20):
        with shop.visitor(shop.primary) as visitor:
            visitor.call("buy", {"item": "sock"})
    assert shop.orders_after_thaw("hat") == 1
