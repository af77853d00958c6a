"""No argument of an anonymous call hangs a real node."""

from pathlib import Path
from typing import Any

import pytest

from nuntwist.client import Admin, Internal, TooLarge, connect
from tests.support.processes.command_line import url
from tests.support.processes.harness import LIMIT, PASSWORD, USER, Process

RULES = """
[auth]
anonymous = "600/hour"

[functions.run]
call = "anyone"
rate = "100/minute"
max_bytes = 1000000
"""
FUNCTIONS = r"""
import re
from decimal import Decimal
from typing import Annotated
from msgspec import Meta
from pydantic import BaseModel, Field
from nuntwist.app import App

app = App()
PATTERN = r"^(\w+\s?)*$"
Words = Annotated[str, Meta(pattern=PATTERN)]

class Left(BaseModel):
    child: "Left | Right | None"

class Right(Left):
    pass

class Total(BaseModel):
    cents: int

@app.job
def later(db, words: Words): pass

@app.transaction
def run(
    context,
    words: Words = "",
    field: Annotated[str, Field(pattern=re.compile(PATTERN))] = "",
    scheduled: str = "",
    stored: str = "",
    tree: Left | None = None,
    rows: list[Total] = [],
    amount: Decimal = Decimal(0),
) -> Total:
    context.schedule(later, {"words": scheduled})
    context.set("words", stored)
    context.get("words", type=Words)
    return {"cents": int(amount * 100), "secret": 1}
"""


def tree(depth: int) -> Any:
    return {"child": tree(depth - 1)} if depth else None


def test_hostile_arguments_fail_only_their_call(tmp_path: Path) -> None:
    folder = tmp_path / "app"
    (folder / "public").mkdir(parents=True)
    (folder / "rules.toml").write_text(RULES)
    (folder / "functions.py").write_text(FUNCTIONS)
    with Process(tmp_path, "--app", str(folder), variables={"NUN_FUNCTION_TIMEOUT": "1"}) as node:
        node.create("app")
        Admin(url(node), USER, PASSWORD).set_rules("app", RULES)
        with connect(url(node), "app", timeout=LIMIT) as visitor:
            for name, value, reason in [
                ("tree", tree(40), "32 levels"),
                ("tree", tree(30), "discriminator"),
                ("amount", "1e999990", "exponent"),
                ("rows", [{}] * 250_000, "25,000 items"),
            ]:
                with pytest.raises(TooLarge, match=reason):
                    visitor.call("run", {name: value})
            for name in ("words", "field", "scheduled", "stored"):
                with pytest.raises(Internal, match="run was interrupted"):
                    visitor.call("run", {name: "a" * 50 + "!"})
            assert visitor.call("run", {"amount": "1.5"}) == {"cents": 150}
