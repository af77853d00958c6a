"""How many bytes a visitor's writes and messages add to the log of a standalone node."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.harness.bench import Bench
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.servers import Node, ServerError
from benchmarks.web_pages import rules
from benchmarks.web_pages.json_dialect import framed

REQUESTS = 600
IN_FLIGHT = 60
RULES = '[keys."cursors/{id}"]\nwrite = "anyone"\npublish = "anyone"\nrate = "100000/second"'


def _log_size(node: Node) -> int:
    return sum(path.stat().st_size for path in node.directory.rglob("oplog-*.seg"))


def _bytes_each(node: Node, user: int, requests: Sequence[bytes], burst: int) -> Side:
    """Send requests in bursts, each after the responses to the previous burst, and return the bytes
    of log for one request."""
    with rules.visitor(node, user) as page:
        before = _log_size(node)
        for first in range(0, len(requests), burst):
            page.sendall(b"".join(requests[first : first + burst]))
            responses = b""
            while responses.count(b'"result"') < burst:
                received = page.recv(1 << 16)
                responses += received
                if not received or b'"error"' in responses:
                    raise ServerError(f"a client got {responses[-200:]!r}")
        return Side([(_log_size(node) - before) / len(requests)])


def _write(number: int, answered: int) -> bytes:
    return framed("set", key="cursors/1", value=[10, 20], once=number + 1, answered=answered)


def run(bench: Bench, tree: Path | None = None) -> Iterator[Row]:
    """Measure how many bytes each write and each published message adds to the log.

    :param tree: the source tree of another revision to run; None for the current one.
    """
    numbers = range(REQUESTS)
    singles = [_write(number, answered=number) for number in numbers]
    bursts = [_write(number, answered=number - number % IN_FLIGHT) for number in numbers]
    stream = [_write(number, answered=max(0, number + 1 - IN_FLIGHT)) for number in numbers]
    messages = [framed("publish", key="cursors/1", value=[10, 20])] * REQUESTS
    with bench.node(tree) as node:
        rules.admit_visitors(node, RULES)
        alone = _bytes_each(node, 1, singles, burst=1)
        title = f"Log for a write with {IN_FLIGHT} in flight, beside one alone"
        together = _bytes_each(node, 2, bursts, burst=IN_FLIGHT)
        yield Row("log-burst", title, "bytes", together, alone)
        apart = _bytes_each(node, 3, stream, burst=1)
        yield Row("log-stream", "  if each arrives in a batch of its own", "bytes", apart, alone)
        published = _bytes_each(node, 4, messages, burst=1)
        yield Row("log-publish", "Log for a published message", "bytes", published)
