"""The histograms of the latency of reads and writes, and the console's figure that they feed."""

from collections.abc import Callable

import pytest

from nuntwist.base.metrics import Histogram
from nuntwist.core.operations.admin.figures import SAMPLE_SECONDS
from nuntwist.core.pipeline.latency import MEAN_INTERVAL
from nuntwist.core.protocol.calls.requests import Concern
from nuntwist.testing import PASSWORD, USER, MemoryNode
from tests.support.memory_nodes.held_threads import LateNode
from tests.support.memory_sets.forwarding_set import at, formed, responses
from tests.support.memory_sets.memory_set import MemorySet
from tests.support.work import count_calls

FLUSH = 0.026


def totals(histogram: Histogram) -> tuple[int, float]:
    return sum(histogram.buckets), histogram.sum


def watch_latency(node: MemoryNode) -> Callable[[], dict[str, tuple[int, float]]]:
    """Return a function that reports the count and the mean of the requests since this call."""
    counters = node.core.counters
    histograms = {"read": counters.read_latency, "write": counters.write_latency}
    node.core.pipeline.end_interval()
    before = {kind: totals(histogram) for kind, histogram in histograms.items()}

    def report() -> dict[str, tuple[int, float]]:
        node.core.pipeline.end_interval()
        found = {}
        for kind, histogram in histograms.items():
            count, seconds = totals(histogram)
            if count := count - before[kind][0]:
                found[kind] = count, round((seconds - before[kind][1]) / count, 6)
        return found

    return report


def flush_slowly(node: LateNode) -> None:
    node.clock.advance(FLUSH)
    node.flush()


@pytest.mark.parametrize(
    ("text", "writes"),
    [
        ("set k 1", 1),
        ("increment n", 1),
        ("remove a", 1),
        ("set k 1\nincrement n\nremove a\nset k 2", 4),
    ],
)
def test_a_classic_write_is_timed_until_its_flush_has_ended(text: str, writes: int) -> None:
    node = LateNode()
    client = node.user()
    node.hold()
    latency = watch_latency(node)
    client.send(text)
    assert latency() == {}
    flush_slowly(node)
    assert latency() == {"write": (writes, FLUSH)}


@pytest.mark.parametrize("options", [{}, {"ttl_ms": 9_000}], ids=["fast path", "general path"])
def test_a_json_write_is_timed_until_its_flush_has_ended(options: dict[str, int]) -> None:
    node = LateNode()
    page = node.page("d", "t")
    node.hold()
    latency = watch_latency(node)
    page.call("set", key="k", value=1, **options)
    flush_slowly(node)
    assert latency() == {"write": (1, FLUSH)}


def test_writes_that_wait_for_the_same_flush_count_from_their_own_arrival() -> None:
    node = LateNode()
    node.hold()
    clients = [node.user() for _ in range(3)]
    latency = watch_latency(node)
    # The second write fails, and so has the log index of the first.
    for client, text in zip(clients, ("set k x", "increment k", "set m 1"), strict=True):
        client.send(text)
        node.clock.advance(0.01)
    node.flush()
    assert latency() == {"write": (3, 0.02)}


def test_a_write_that_needs_no_flush_is_timed_at_the_end_of_its_batch() -> None:
    node = LateNode("os")
    client = node.user()
    latency = watch_latency(node)
    for _ in range(5):
        client.send("set k 1")
    assert latency() == {"write": (5, 0.0)}


def test_a_queued_request_counts_from_its_arrival() -> None:
    node = LateNode("os")
    client = node.user()
    latency = watch_latency(node)
    client.protocol.pauseProducing()
    client.protocol.dataReceived(b"set k 1\nget k\n")
    node.clock.advance(0.5)
    client.protocol.resumeProducing()
    node.settle()
    assert latency() == {"read": (1, 0.5), "write": (1, 0.5)}


@pytest.mark.parametrize(("key", "seconds"), [("a", 0.0), ("k", FLUSH)])
def test_a_read_includes_a_flush_only_if_it_waits_for_it(key: str, seconds: float) -> None:
    node = LateNode()
    reader = node.user()
    node.hold()
    node.user().send("set k 1")
    latency = watch_latency(node)
    reader.send(f"get {key}")
    flush_slowly(node)
    assert latency()["read"] == (1, seconds)


def test_every_read_is_counted_once() -> None:
    node = LateNode()
    client = node.user()
    page = node.page("d", "t")
    latency = watch_latency(node)
    for _ in range(100):
        client.send("get a")
        client.send("get a\nget b\nget-safe a")
        page.call("get", key="a")
    assert latency() == {"read": (500, 0.0)}


@pytest.mark.parametrize("slow_place", [0, 1])
def test_the_sample_of_reads_is_not_in_step_with_a_repeated_sequence(slow_place: int) -> None:
    node = LateNode()
    writer = node.user()
    reader = node.user()
    node.hold()
    latency = watch_latency(node)
    for number in range(40 * MEAN_INTERVAL):
        if number % 2 == slow_place:
            writer.send("set k 1")
        reader.send("get k")
        flush_slowly(node)
    _, mean = latency()["read"]
    assert 0.25 * FLUSH < mean < 0.75 * FLUSH


def test_logins_and_the_requests_of_the_node_itself_are_not_counted() -> None:
    node = LateNode()
    latency = watch_latency(node)
    node.page("d", "t")
    node.database("d").set("k", 1)
    node.clock.advance(1)
    assert node.user().ask("get k") == "value 1\nok \n"
    assert latency() == {"read": (1, 0.0)}


def test_a_write_that_a_failed_log_refuses_is_not_counted() -> None:
    node = LateNode()
    client = node.user()
    node.log.refuse("broken")
    latency = watch_latency(node)
    assert "broken" in client.ask("set k 1")
    assert latency() == {}


@pytest.mark.parametrize("place", [2, 4], ids=["secondary", "reader"])
def test_a_forwarded_write_is_timed_only_where_its_client_is(place: int) -> None:
    nodes = formed(MemorySet(readers=1, concern=Concern(True, 1000)))
    client = at(nodes, place)
    responses(nodes, client, "set k 0")
    nodes.delay = 0.01
    here = watch_latency(nodes.nodes[place])
    there = watch_latency(nodes.nodes[1])
    client.send("set k 1\nset k 2\nset k 3")
    waited = 0.0
    while not client.received():
        nodes.run(0.001)
        waited += 0.001
    assert waited > 0.02
    assert here() == {"write": (3, pytest.approx(waited, abs=0.0011))}
    assert there() == {}


def test_a_forwarded_request_that_blocks_its_connection_is_not_counted() -> None:
    nodes = formed()
    admin = nodes.nodes[2].admin()
    latency = watch_latency(nodes.nodes[2])
    assert "error" not in responses(nodes, admin, "create-db e t")
    assert latency() == {}


@pytest.mark.parametrize(
    ("concern", "text", "kind"),
    [
        ("write-concern majority", "set k 1", "write"),
        ("read-concern linearizable", "get k", "read"),
    ],
)
def test_a_request_is_timed_until_the_concern_of_its_session_is_met(
    concern: str, text: str, kind: str
) -> None:
    nodes = formed()
    place = 1 if kind == "write" else 2
    client = at(nodes, place)
    assert "error" not in responses(nodes, client, concern)
    nodes.delay = 0.01
    latency = watch_latency(nodes.nodes[place])
    assert "error" not in responses(nodes, client, text)
    ((found, (count, seconds)),) = latency().items()
    assert (found, count) == (kind, 1)
    assert seconds >= 0.02


def test_the_writes_of_a_deposed_primary_are_timed_until_they_fail() -> None:
    nodes = formed(MemorySet(concern=Concern(True, 60_000)))
    client = at(nodes, 1)
    latency = watch_latency(nodes.nodes[1])
    nodes.isolate(1)
    assert "outcome unknown" in responses(nodes, client, "set k 1", 20.0)
    assert latency()["write"][0] == 1


@pytest.mark.parametrize("pairs", [3, 100])
def test_the_console_shows_the_mean_if_half_of_the_requests_are_slow(pairs: int) -> None:
    node = LateNode()
    client = node.user()
    admin = node.page("$admin", PASSWORD, user=USER)
    node.clock.advance(SAMPLE_SECONDS)
    node.core.sampler.sample()
    node.hold()
    for _ in range(pairs):
        client.send("get a")
        client.send("set k 1")
        flush_slowly(node)
    node.core.sampler.sample()
    sample = admin.call("figures")["samples"][-1]
    assert (sample["latency_ms"], sample["latency_p99_ms"]) == (13.0, 50.0)


@pytest.mark.parametrize(("line", "most"), [(b"get a\n", 0.1), (b"set k 1\n", 6.0)])
def test_measuring_takes_few_calls(line: bytes, most: float) -> None:
    node = LateNode("os")
    client = node.user()

    def send_lines() -> None:
        for _ in range(1_000):
            client.deliver(line)
            node.settle()

    modules = "nuntwist.core.pipeline.latency", "nuntwist.base.metrics"
    assert sum(count_calls(send_lines, module) for module in modules) / 1_000 < most
