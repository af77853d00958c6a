"""The Prometheus metrics: their format, and that they track what the node does."""

import dataclasses
import errno
import re
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families
from twisted.internet.defer import execute

from nuntwist.base.limits import Limits
from nuntwist.base.metrics import BOUNDS, EVENTS, Counters, Histogram
from nuntwist.net.http.monitoring import (
    Monitoring,
    host_metrics,
    worker_metrics,
)
from nuntwist.net.websocket import WebSocketFactory
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import MemoryNode
from tests.simulation.node import SimulatedNode
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.quiet_set import QuietSet

SHOWN_OTHERWISE = {"connections", "gets", "sets"}
"""Counters that are exported only as part of a combined metric."""

Figures = dict[str, float]
"""Values by name, with the labels as Prometheus writes them."""


def read(text: bytes) -> Figures:
    figures = {}
    for family in text_string_to_metric_families(text.decode()):
        for sample in family.samples:
            labels = ",".join(f'{name}="{value}"' for name, value in sorted(sample.labels.items()))
            name = sample.name + (f"{{{labels}}}" if labels else "")
            assert name not in figures
            figures[name] = sample.value
    return figures


def text_of(node: MemoryNode) -> bytes:
    return node.monitoring.text()


def figures_of(node: MemoryNode) -> Figures:
    return read(text_of(node))


def figures_in_set(node: SimulatedNode) -> Figures:
    policy, lines = node._policy, node._lines
    frames = WebSocketFactory(node.core.pipeline, policy, node.process)
    return read(
        Monitoring(lambda: node.core.replica_set, node.core.catalogue, lines, frames).text()
    )


def test_names_and_texts_follow_the_conventions() -> None:
    text = text_of(MemoryNode())
    families = list(text_string_to_metric_families(text.decode()))
    assert len({family.name for family in families}) == len(families) > 40
    for family in families:
        assert family.name.startswith(("nuntwist_", "process_"))
        assert family.documentation.endswith("."), family.name
        assert family.documentation[0].isupper() or family.documentation[0].isdigit()
        assert not family.name.endswith(("_ms", "_total_total", "_kb"))
        assert family.type in ("counter", "gauge", "histogram")


def test_every_counter_is_shown() -> None:
    numbers = {f.name for f in dataclasses.fields(Counters) if f.type is int} - SHOWN_OTHERWISE
    assert numbers == set(EVENTS)


def test_every_metric_named_in_the_documentation_exists() -> None:
    page = (Path(__file__).parents[4] / "docs/operations/monitoring.md").read_text()
    shown = set(re.findall(r"# TYPE (\S+)", text_of(MemoryNode()).decode()))
    appear_later = {
        "nuntwist_snapshot_last_success_timestamp_seconds",
        "nuntwist_replication_lag_operations",
    }
    named = set(re.findall(r"\b(?:nuntwist|process)_[a-z_]+[a-z]\b", page))
    named = {name.removesuffix("_bucket") for name in named}
    assert len(named) > 15
    of_workers = {sample.name for one in worker_metrics(True, 0) for sample in one.samples}
    of_host = {family.name for family in host_metrics("/", {})}
    assert named <= shown | appear_later | of_workers | of_host


def test_metrics_track_commands_connections_and_watches() -> None:
    node = MemoryNode()
    node.admin("create-db d t", "create-db e t").close()
    line, socket = node.tcp(), node.ws()
    line.send("use-db d t")
    line.send("set k 1")
    line.deliver(b"set k 1\nset k 2\nget k\nget k\nset $k 3\nincrement n\nget\nnope\n")
    socket.ask("use-db d t; watch k; watch longer; get k")
    assert node.post("use-db d t; get k") == "empty;value 2\n"
    figures = figures_of(node)
    commands = {
        name.split('"')[1]: value
        for name, value in figures.items()
        if name.startswith("nuntwist_commands_total")
    }
    assert commands == {
        "auth": 1,
        "create-db": 2,
        "use-db": 3,
        "set": 4,
        "get": 4,
        "increment": 1,
        "watch": 2,
        "invalid": 2,
    }
    assert figures["nuntwist_command_errors_total"] == 2
    assert figures['nuntwist_connections{transport="tcp"}'] == 1
    assert figures['nuntwist_connections{transport="websocket"}'] == 1
    assert figures['nuntwist_connections{transport="http"}'] == 0
    assert figures["nuntwist_watchers"] == 1
    assert figures["nuntwist_watches"] == 2
    assert figures["nuntwist_databases"] == 2
    # The keys are k, $k, n, $connections, and the $$token of each database.
    assert figures["nuntwist_keys"] == 6
    assert figures["nuntwist_is_primary"] == figures["nuntwist_has_primary"] == 1
    assert figures["nuntwist_log_last_index"] == node.oplog.last.index > 0
    socket.send("unwatch k")
    assert figures_of(node)["nuntwist_watchers"] == 1
    socket.close()
    figures = figures_of(node)
    assert figures["nuntwist_watchers"] == figures["nuntwist_watches"] == 0
    assert figures['nuntwist_connections{transport="websocket"}'] == 0


def test_the_latency_of_reads_and_of_writes_is_one_metric_with_a_label() -> None:
    node = MemoryNode()
    node.core.counters.read_latency.observe(0.001, 5)
    node.core.counters.write_latency.observe(0.03, 2)
    figures = figures_of(node)
    name = "nuntwist_command_latency_seconds"
    assert figures[f'{name}_bucket{{kind="read",le="0.025"}}'] == 5
    assert figures[f'{name}_bucket{{kind="write",le="0.025"}}'] == 0
    assert figures[f'{name}_count{{kind="write"}}'] == 2
    assert figures[f'{name}_sum{{kind="write"}}'] == 0.06


def test_a_histogram_bucket_includes_its_upper_bound() -> None:
    histogram = Histogram()
    for seconds in (0.0, BOUNDS[0], BOUNDS[0] * 1.01, BOUNDS[-1], 1000.0):
        histogram.observe(seconds)
    assert histogram.buckets == [2, 1, *[0] * (len(BOUNDS) - 3), 1, 1]
    assert histogram.sum == pytest.approx(BOUNDS[0] * 2.01 + BOUNDS[-1] + 1000.0)


def test_a_snapshot_updates_its_count_and_timestamp() -> None:
    node = MemoryNode()
    admin = node.admin("create-db d t")
    last = "nuntwist_snapshot_last_success_timestamp_seconds"
    assert last not in figures_of(node)
    node.clock.advance(100.0)
    admin.send("snapshot false d")
    figures = figures_of(node)
    assert figures["nuntwist_snapshots_total"] == 1
    assert figures[last] == pytest.approx(node.core.clock.wall(), abs=1.0)
    assert figures["nuntwist_snapshot_failures_total"] == 0


def test_a_failed_snapshot_counts_as_a_failure_and_not_as_a_success() -> None:
    disk = SimulatedFiles()
    node = MemoryNode(storage=DiskStorage(disk, execute))
    admin = node.admin("create-db d t")
    disk.failing["write"] = errno.EIO
    assert admin.ask("snapshot false d").startswith("error")
    figures = figures_of(node)
    assert figures["nuntwist_snapshot_failures_total"] == 1
    assert figures["nuntwist_snapshots_total"] == 0
    assert "nuntwist_snapshot_last_success_timestamp_seconds" not in figures


def test_a_full_disk_sets_the_log_failing_metric() -> None:
    disk = SimulatedFiles()
    node = MemoryNode(oplog=FileOplog(disk, 1, execute))
    node.admin("create-db d t").close()
    line = node.tcp()
    assert figures_of(node)["nuntwist_log_failing"] == 0
    disk.room = 0
    line.send("use-db d t\nset k 1")
    assert figures_of(node)["nuntwist_log_failing"] == 1


def test_a_client_that_does_not_read_raises_the_pending_output_metric() -> None:
    node = MemoryNode(limits=Limits(output_limit=1 << 20))
    node.admin("create-db d t").close()
    watcher, writer = node.tcp(), node.tcp()
    watcher.send("use-db d t\nwatch k")
    writer.send("use-db d t")
    node.core.pipeline.session_manager.set_paused(watcher.protocol.session, True)
    writer.send("set k " + "x" * 1000)
    assert 1000 < figures_of(node)["nuntwist_output_pending_bytes"] < 3000


def test_replication_lag_is_reported_by_the_primary_and_the_secondaries() -> None:
    set_ = QuietSet()
    primary = set_.form()
    set_.ask(primary, "create-db d t")
    set_.until(set_.is_formed)
    behind = next(place for place in set_.places if place != primary)
    lag = "nuntwist_replica_lag_operations"
    names = [f'{{replica="{node.address}"}}' for node in set_.running() if node.place != primary]
    figures = figures_in_set(set_.nodes[primary])
    assert [figures[lag + name] for name in names] == [0, 0]
    assert [figures["nuntwist_replica_connected" + name] for name in names] == [1, 1]
    assert figures["nuntwist_is_primary"] == 1
    assert "nuntwist_replication_lag_operations" not in figures
    figures = figures_in_set(set_.nodes[behind])
    assert figures["nuntwist_is_primary"] == 0
    assert figures["nuntwist_replication_lag_operations"] == 0
    assert lag + names[0] not in figures
    # Entries that are still in transit count as lag.
    set_.network.delays[primary, behind] = (0.2, 0.2)
    set_.ask(primary, "use-db d t", "set a 1", "set b 2")
    figures = figures_in_set(set_.nodes[primary])
    address = set_.nodes[behind].address
    assert figures[f'{lag}{{replica="{address}"}}'] > 0
    set_.run(5.0)
    assert figures_in_set(set_.nodes[primary])[f'{lag}{{replica="{address}"}}'] == 0


def test_a_forwarded_write_is_counted_on_the_node_that_received_it() -> None:
    set_ = QuietSet()
    primary = set_.form()
    set_.ask(primary, "create-db d t")
    set_.until(set_.is_formed)
    secondary = next(place for place in set_.places if place != primary)
    name = 'nuntwist_commands_total{command="set"}'
    before = figures_in_set(set_.nodes[primary])[name]
    assert set_.ask(secondary, "use-db d t", "set k 1", "set k 2")[-1] == "ok \n"
    assert figures_in_set(set_.nodes[secondary])[name] == 2
    assert figures_in_set(set_.nodes[primary])[name] == before
