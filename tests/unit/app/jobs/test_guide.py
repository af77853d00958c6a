"""The functions of docs/guide/functions.md and jobs.md, run on an in-memory node."""

import smtplib
from typing import Any
from unittest.mock import MagicMock

import pytest

from nuntwist.testing import MemoryNode
from tests.support.documents import ROOT, block, blocks
from tests.support.memory_nodes.jobs import ask, jobs, start
from tests.support.memory_nodes.rules import site_with_functions


def node_with(function: str) -> MemoryNode:
    """Start a node with the example that defines ``function``."""
    examples = blocks(ROOT / "docs/guide/jobs.md", "python")
    (source,) = [example for example in examples if f"def {function}(" in example]
    names: dict[str, Any] = {}
    exec(compile(source, "functions.py", "exec", dont_inherit=True), names)
    names["app"].database = "shop"
    return start(names["app"])


def test_a_table_seats_four_players_once_each() -> None:
    guide = ROOT / "docs/guide/functions.md"
    rules = block(guide, "toml", "Allow visitors to call it")
    code = block(guide, "python", "Write a transaction function")
    site = site_with_functions(rules=rules, code=code)
    *seated, again, fifth = [
        site.visitor(name).call("call", name="take_seat", args={"table": "7"})
        for name in ("ann", "ben", "cy", "di", "ann", "eve")
    ]
    assert [response["value"] for response in seated] == [1, 2, 3, 4]
    assert "You already have a seat." in str(again)
    assert "This table is full." in str(fifth)


def test_an_order_gets_a_receipt(monkeypatch: pytest.MonkeyPatch) -> None:
    server = MagicMock()
    monkeypatch.setattr(smtplib, "SMTP", server)
    node = node_with("send_receipt")
    ask(node, "call", name="place_order", args={"order": "7", "address": "ann@example.com"})
    node.run_threads()
    assert server().__enter__().sendmail.call_args.args[1] == "ann@example.com"
    assert ask(node, "get", key="orders/7")["value"]["receipt"] == "sent"


def test_a_cart_gets_one_reminder_unless_it_is_emptied() -> None:
    node = node_with("remind")
    rules = '[auth]\nanonymous = "5/day"\n[functions]\n'
    rules += 'add_to_cart.call = "anyone"\nempty_cart.call = "anyone"'
    ask(node, "set_rules", text=rules)
    for empties in (True, False):
        visitor = node.page()
        visitor.call("login", database="shop")
        for item in ("tea", "milk"):
            visitor.call("call", name="add_to_cart", args={"item": item})
        if empties:
            visitor.call("call", name="empty_cart")
    assert len(jobs(node)) == 1
    node.clock.advance(3601)
    node.run_threads()
    assert ask(node, "get", pattern="notices/*", count=True)["count"] == 1


def test_the_repeating_jobs_write_their_results() -> None:
    node = node_with("digest")
    node.clock.advance(1)
    node.run_threads()
    for likes in range(5):
        ask(node, "set", key=f"posts/{likes}", value={"likes": likes})
    for job in jobs(node):
        ask(node, "retry_job", id=job["id"])
    node.run_threads()
    assert ask(node, "get", key="totals/posts")["value"] == 5
    assert ask(node, "get", key="digest")["value"] == ["posts/4", "posts/3", "posts/2"]
