"""Helpers for testing writes that secondaries forward to the primary, in memory."""

from collections.abc import Sequence
from functools import cache

from nuntwist.cluster.forwarding.executor import ForwardedCallExecutor
from nuntwist.cluster.forwarding.forwarder import Forwarder
from nuntwist.cluster.forwarding.requests import ClientIdentity, Forward, encode_call
from nuntwist.core.pipeline.registry import Registry
from nuntwist.core.protocol.calls.results import WriteResult
from nuntwist.core.protocol.classic import parser as classic
from nuntwist.core.protocol.jsonrpc import parser as jsonrpc
from nuntwist.testing import LineConnection, MemoryNode
from tests.support.memory_sets.memory_set import MemorySet

NO_DATABASE = "error no-db-selected\nerror error no-db-selected\n \n"


def formed(nodes: MemorySet | None = None) -> MemorySet:
    """Return a running replica set that has node 1 as its primary and the database ``d``."""
    nodes = nodes or MemorySet()
    nodes.run(2.0)
    nodes.nodes[1].admin("create-db d t")
    nodes.run(0.1)
    assert (nodes.primary(), nodes.secondaries()) == (1, [2, 3])
    for me in (2, 3):
        # Forward one write now, so that the secondary's forwarding session with the primary is open
        # before the test begins.
        assert responses(nodes, at(nodes, me), "remove x") == "ok \n"
    return nodes


def at(nodes: MemorySet, me: int, use: str = "use-db d t") -> LineConnection:
    """Return a TCP client of node ``me`` that has selected a database."""
    client = nodes.nodes[me].tcp()
    assert client.ask(use) == "ok \n"
    return client


def until_current(nodes: MemorySet, me: int) -> None:
    """Heal the network, and run until node ``me`` has caught up and serves clients."""
    for _ in range(3_000):
        if nodes.nodes[me].node.core.replica_set.not_serving() is None:
            return
        nodes.heal()
        nodes.run(0.01)
    raise AssertionError(f"node {me} does not catch up")


def forwarder(nodes: MemorySet, me: int) -> Forwarder:
    """Return the component of node ``me`` that forwards its clients' writes to the primary."""
    return nodes.members[me].services.forwarding.forwarder


def executor_of(node: MemoryNode) -> ForwardedCallExecutor:
    """Return an ``ForwardedCallExecutor``, which runs forwarded writes, for a node that is not in a
    replica set."""
    pipeline = node.core.pipeline
    return ForwardedCallExecutor(
        pipeline.dispatcher,
        pipeline.idempotency,
        node.core.catalogue,
        pipeline.journal,
        pipeline.node_state,
        pipeline.scheduler,
        pipeline.limits,
    )


@cache
def _registry() -> Registry:
    return MemoryNode().node.core.registry


def encoded(text: bytes) -> bytes:
    """Encode a classic command, or a message of the JSON dialect, as a secondary forwards it."""
    registry = _registry()
    if text.startswith(b"{"):
        call = jsonrpc.parse(text, registry.methods, registry.commands)
    else:
        call = classic.parse(text)
    return encode_call(call, registry.operations[call.operation])


def run(
    executor: ForwardedCallExecutor,
    items: Sequence[tuple[ClientIdentity, bytes]],
    heard: list[WriteResult],
) -> None:
    """Execute forwarded writes in a new forwarding session, and add their results to ``heard``."""
    opened: list[int] = []
    executor.run("x", Forward(0, 0, 0, 0, ()), lambda session, *_: opened.append(session))
    message = Forward(0, opened[0], 1, 1, tuple(items))
    executor.run("x", message, lambda session, index, replies, _: heard.extend(replies))


def responses(nodes: MemorySet, client: LineConnection, text: str, seconds: float = 0.1) -> str:
    """Send a command, and return the output that arrives within ``seconds``."""
    client.received()
    client.send(text)
    nodes.run(seconds)
    return client.received()


def rest(nodes: MemorySet, client: LineConnection) -> str:
    """Deliver the input that backpressure has held back, and return ten seconds of output."""
    received = ""
    for _ in range(100):
        client.deliver(b"")
        nodes.run(0.1)
        received += client.received()
    return received


class LateSet(MemorySet):
    """A replica set that flushes each write to disk. A test can delay the flushes of a node by
    setting ``threads[node].hold``."""

    def __init__(self) -> None:
        super().__init__(durability="disk")

    def flush(self, me: int) -> None:
        while self.threads[me].busy:
            self.threads[me].run_one()
        self.run(0.02)
