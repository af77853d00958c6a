"""Replica sets of nodes, and Redis with replicas, as child processes.

All servers of a replica set share one core, and the load generator has another, which is the
fairest arrangement on a machine with two cores. So a write with two replicas is processed three
times on that core, for nuntwist and for Redis alike.
"""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from benchmarks.harness.bench import Bench
from benchmarks.harness.servers import Node, RedisServer, ServerError

PATIENCE = 60.0
"""The default timeout of :func:`wait_until`, in seconds."""


def wait_until(true: Callable[[], bool], what: str, patience: float = PATIENCE) -> float:
    """Poll until a condition is true, and return the elapsed seconds.

    :raise ServerError: the condition did not become true in time.
    """
    begin = time.monotonic()
    while not true():
        if time.monotonic() - begin > patience:
            raise ServerError(f"{what}: that took more than {patience:g} s")
        time.sleep(0.01)
    return time.monotonic() - begin


def introduce(nodes: Sequence[Node]) -> None:
    """Configure nodes with each other's addresses, so that they form a replica set at their
    start."""
    addresses = ",".join(node.address for node in nodes)
    for node in nodes:
        node.set_variables({"NUN_REPLICATE_ADDR": addresses, "NUN_EXTERNAL_ADDR": node.address})


def start(nodes: Sequence[Node]) -> None:
    """Start new nodes, and create the database. The first one becomes the primary, as soon as a
    majority runs."""
    for node in nodes:
        node.start(node.listens)
    wait_until(nodes[0].responds, "the first primary")


def follows(primary: Node, node: Node) -> bool:
    """Return whether ``node`` is a member of the replica set and has caught up with the primary.

    The primary is queried first. If clients are writing, the node may therefore report a later log
    index than the primary did, which also counts as caught up.
    """
    try:
        state, theirs = primary.state(), node.state()
    except OSError, ServerError:
        return False
    members = {
        replica["address"]
        for replica in state["replicas"]
        if replica["member"] and replica["connected"]
    }
    same = all(state[name] == theirs[name] for name in ("set_id", "epoch", "primary"))
    return node.address in members and same and theirs["last"] >= state["last"]


def primary_of(nodes: list[Node]) -> Node:
    """Wait until all nodes agree on their primary, and return that node.

    :raise ServerError: they do not agree in time.
    """

    def primaries() -> set[str | None]:
        try:
            return {node.state()["primary"] for node in nodes}
        except OSError, ServerError:
            return {None}

    wait_until(lambda: len(primaries()) == 1 and None not in primaries(), "a primary")
    (address,) = primaries()
    return next(node for node in nodes if node.address == address)


@contextmanager
def nodes(
    bench: Bench, count: int, variables: Mapping[str, str] | None = None, tree: Path | None = None
) -> Iterator[list[Node]]:
    """Start a replica set and yield its nodes, the primary first. One node runs standalone."""
    with ExitStack() as running:
        created = [
            running.enter_context(bench.made_node(variables, tree=tree)) for _ in range(count)
        ]
        if count > 1:
            introduce(created)
        start(created)
        for node in created[1:]:
            wait_until(partial(follows, created[0], node), "a node to follow")
        yield created


@contextmanager
def redis_with_replicas(bench: Bench, replicas: int) -> Iterator[RedisServer | None]:
    """Start a Redis primary, and yield it once its replicas have caught up.

    Yield None if this run does not measure Redis.
    """
    if not bench.with_redis:
        yield None
        return
    with ExitStack() as running:
        primary = running.enter_context(bench.made_redis(None))
        primary.start()
        for _ in range(replicas):
            running.enter_context(bench.made_redis(primary)).start()
        wait_until(lambda: primary.replicas() == replicas, "Redis' replicas")
        yield primary
