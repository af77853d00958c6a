"""What a visitor costs who has paged through a long chat, on an in-memory node.

The visitor scrolls through 5,000 messages. The figures are the CPU time that a new message then
costs the node, and the memory of the visitor's watches.
"""

import statistics
import time
from collections.abc import Iterator
from itertools import count
from typing import Any

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from nuntwist.app import App, PageRequest, QueryContext, ResultPage
from nuntwist.base.limits import Limits
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.memory_nodes.rules import Site

MESSAGES = 5_000
PAGE_SIZE = 50
AUTHORS = 20
WRITES = 10
LIMITS = Limits(watch_total=18 << 20, client_loan=42 << 20)
"""The memory that a machine of 512 MiB has for watches."""
_TIMES = count()


def history(context: QueryContext, page: PageRequest) -> ResultPage[Any]:
    """Join each message with its author, its reactions and the number of its replies."""

    def item_of(key: str, message: dict[str, Any]) -> dict[str, Any]:
        message_id = key.rpartition("/")[2]
        return message | {
            "author": context.get(f"users/{message['author']}"),
            "reactions": list(context.query(f"reactions/{message_id}/*").values()),
            "replies": context.count(f"replies/{message_id}/*"),
        }

    return context.paginate("messages/*", page, item_of, order_by="at", reverse=True)


def _new_message() -> dict[str, Any]:
    at = next(_TIMES)
    value = {"at": at, "author": at % AUTHORS, "text": "Some ordinary words. " * 4}
    return {"key": f"messages/{at:020}", "value": value}


def _start() -> Site:
    app = App("d")
    app.query(history)
    node = MemoryNode(plugins=[app], limits=LIMITS)
    site = Site('functions.history = { call = "anyone", rate = "600/minute" }', node)
    site.set({f"users/{author}": {"name": f"User {author}"} for author in range(AUTHORS)})
    for _ in range(MESSAGES // 1_000):
        site.back_end.call("transaction", operations=[_new_message() for _ in range(1_000)])
    return site


def _load_pages(visitor: PageConnection, pages: int) -> None:
    after = ""
    for _ in range(pages):
        page = {"size": PAGE_SIZE, "after": after}
        end = visitor.call("read_call", name="history", args={"page": page})["value"]["end"]
        call = {"name": "history", "args": {"page": page | {"until": end}}}
        response = visitor.call("watch", call=call)
        if "window" not in response:
            raise RuntimeError(f"a page was refused: {response}")
        after = end


def _microseconds_of_messages(site: Site) -> Side:
    samples = []
    for _ in range(WRITES):
        message = _new_message()
        began = time.process_time()
        site.back_end.call("set", **message)
        samples.append((time.process_time() - began) * 1e6)
        site.back_end.call("remove", key=message["key"])
    return Side([statistics.median(samples)])


def run(bench: Bench) -> Iterator[Row]:
    """Measure a new message, and the memory that is charged for the pages."""
    site = _start()
    subscriptions = site.node.core.pipeline.subscriptions
    visitor = site.visitor("ann")
    pages = MESSAGES // PAGE_SIZE
    _load_pages(visitor, 1)
    with_one = _microseconds_of_messages(site)
    _load_pages(visitor, pages)
    title = f"A new message with {pages} loaded pages, beside one page"
    yield Row("paging-write", title, "µs", _microseconds_of_messages(site), with_one)
    first = subscriptions.total / (1 << 20)
    _load_pages(site.visitor("bob"), pages)
    second = subscriptions.total / (1 << 20) - first
    title = f"The pages of {MESSAGES:,} messages for a further visitor, beside the first"
    yield Row("paging-memory", title, "MiB", Side([second]), Side([first]))
