"""A real node with the query functions of docs/guide/query-functions.md."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.documents import ROOT, block
from tests.support.processes.harness import Process
from tests.support.processes.wire import create_with_rules

GUIDE = ROOT / "docs/guide/query-functions.md"
RULES = """
keys."receipts/{id}" = { list = "anyone", write = "anyone", file.max_bytes = 100 }
keys."members/{group}/{user}".write = "{user}"
keys."expenses/{group}/{id}".write = "anyone"
keys."names/{user}".write = "anyone"
[keys."messages/{room}/{id}"]
list = "anyone"
write = "anyone"
order_by = ["at"]
# The random tests of paging write as fast as they can, which may exceed the default rate.
rate = "1000/second"
[functions.history]
call = "anyone"
[functions.moved_history]
call = "anyone"
[functions.limited_history]
call = "anyone"
rate = "4/second"
[functions.limited]
call = "anyone"
rate = "4/second"
"""
ECHO = """
from typing import Any

@app.query
def echo(context, value: Any = None, other: int = 0):
    return value

@app.query
def limited(context, value: int):
    return value

@app.query
def limited_history(context, room: Id, page: PageRequest):
    return history(context, room, page)

@app.query
def moved_history(context, room: Id, page: PageRequest):
    return history(context, context.get(f"names/{room}", room), page)
"""


@contextmanager
def spending_node(directory: Path) -> Iterator[Process]:
    """Start the node. Its database is ``app``, and only the back end may use the query ``echo``."""
    folder = directory / "app"
    folder.mkdir(parents=True)
    auth, function = block(GUIDE, "toml", "Allow visitors to call it").split("\n\n")
    rules = auth + RULES + function
    (folder / "rules.toml").write_text(rules)
    history = block(GUIDE, "python", "Return a page").replace("app = App()", "")
    spending = block(GUIDE, "python", "Write the function")
    (folder / "functions.py").write_text(spending + history + ECHO)
    with Process(directory / "node", variables={"NUN_APP": str(folder)}) as node:
        create_with_rules(node, "app", rules)
        yield node
