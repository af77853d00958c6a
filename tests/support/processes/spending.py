"""A real node with the query function ``spending`` of docs/guide/query-functions.md."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.documents import ROOT, blocks
from tests.support.processes.harness import Process
from tests.support.processes.wire import create_with_rules

GUIDE = ROOT / "docs/guide/query-functions.md"
RULES = """
keys."receipts/{id}" = { list = "anyone", write = "anyone", file.max_bytes = 100 }
keys."members/{group}/{user}".write = "{user}"
keys."expenses/{group}/{id}".write = "anyone"
keys."names/{user}".write = "anyone"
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
"""


@contextmanager
def spending_node(directory: Path) -> Iterator[Process]:
    """Start the node. Its database is ``app``, and only the back end may use the query ``echo``."""
    folder = directory / "app"
    folder.mkdir(parents=True)
    auth, function = blocks(GUIDE, "toml")[0].split("\n\n")
    rules = auth + RULES + function
    (folder / "rules.toml").write_text(rules)
    (folder / "functions.py").write_text(blocks(GUIDE, "python")[0] + ECHO)
    with Process(directory / "node", variables={"NUN_APP": str(folder)}) as node:
        create_with_rules(node, "app", rules)
        yield node
