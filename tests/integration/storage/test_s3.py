"""Nodes that store their snapshots in a real S3 server, which the tests delay, cut off and kill."""

import random
import shutil
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from io import BytesIO
from itertools import count
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from botocore.exceptions import ConnectionClosedError

from nuntwist.errors import StorageUnavailable
from nuntwist.storage.snapshots.stores.s3 import Prefix, connect
from tests.support.cases import CAMPAIGN
from tests.support.processes.fault_proxy import FaultProxy
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import (
    LIMIT,
    PASSWORD,
    Process,
    no_trace_of_trouble,
    run_to_end,
    wait_until,
)
from tests.support.processes.ports import free_ports
from tests.support.servers.s3 import (
    BUCKET,
    KEY_ID,
    NO_WAIT,
    SECRET,
    Seaweed,
    entries_of,
    heartbeat_of,
    manifests,
    objects_under,
    put_many,
    snapshot_settings,
)

PREFIXES = (f"node-{number}" for number in count(1))
CUTS, KILLS = (30, 30) if CAMPAIGN else (10, 1)
"""``CUTS`` is how often the connections to S3 are cut. ``KILLS`` is how often the S3 server is
killed, which is rare in a normal run because a restart takes over 4 s."""
HELD_UP = 0.6
"""The largest fraction of the time that may be spent in slow writes."""
NEVER = "100000"
"""A snapshot interval in seconds that is so long that only the test triggers snapshots."""


@pytest.fixture
def proxy(s3: Seaweed) -> Iterator[FaultProxy]:
    with closing(FaultProxy(s3.address[1])) as one:
        yield one


@pytest.fixture
def prefix() -> str:
    return next(PREFIXES)


class Writing:
    """A client that writes continuously in a thread, and records how long each write took.

    A busy machine may delay a write or two, but a node that waited for S3 would delay most of them.
    """

    def __init__(self, node: Process, database: str, keys: int = 500) -> None:
        self.seconds: list[float] = []
        self.values: dict[str, str] = {}
        self._client = node.select(database)
        self._keys = keys
        self._over = threading.Event()
        self._began = time.monotonic()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        for number in count():
            if self._over.is_set():
                return
            key, value = f"w-{number % self._keys}", f"{number}-" + "x" * 100
            before = time.monotonic()
            assert self._client.ask(f"set {key} {value}") == [b"ok \n"]
            self.seconds.append(time.monotonic() - before)
            self.values[key] = value
            time.sleep(0.002)

    def end(self) -> float:
        """Stop, and return the fraction of the time that was spent in writes of over 0.1 s."""
        wait_until(lambda: len(self.seconds) > 100, "some writes")
        self._over.set()
        self._thread.join(LIMIT)
        assert not self._thread.is_alive()
        self._client.close()
        return sum(second for second in self.seconds if second > 0.1) / (
            time.monotonic() - self._began
        )


def take(node: Process, what: str = "$admin", whole: bool = False) -> str:
    """Take a snapshot, and return the response."""
    return node.admin(f"snapshot {str(whole).lower()} {what}")


def databases(node: Process) -> list[str]:
    """The names of all databases, as clients see them in ``$admin``."""
    with node.tcp() as client:
        assert client.ask(f"use-db $admin {PASSWORD}") == [b"ok \n"]
        listed = client.ask("keys")[0].decode()
    return listed.removeprefix("keys ").strip().split(",")


# -- starts that fail ----------------------------------------------------------------------------


@pytest.mark.parametrize("wrong", ["secret", "id", "bucket", "down"])
def test_wrong_s3_settings_fail_the_start_with_one_sentence(
    s3: Seaweed, tmp_path: Path, prefix: str, wrong: str
) -> None:
    (port,) = free_ports(1)
    settings, reason = {
        "secret": ({"NUN_S3_SECRET_KEY": "hush-hush"}, "the secret key does not fit"),
        "id": ({"NUN_S3_KEY_ID": "nobody"}, "the access key id is not known there"),
        "bucket": ({"NUN_S3_BUCKET": "no-such-bucket"}, "the bucket does not exist"),
        "down": ({"NUN_S3_API_URL": f"http://127.0.0.1:{port}"}, "there is no connection"),
    }[wrong]
    url = f"http://127.0.0.1:{s3.address[1]}"
    status, out, error = run_to_end(
        "--tcp-address", "off", "--ws-address", "off", "--http-address", "off", cwd=tmp_path,
        **{**snapshot_settings(url, prefix), **settings},
    )  # fmt: skip
    assert status == 1
    (line,) = [line for line in (out + error).splitlines() if "s3://" in line]
    bucket = settings.get("NUN_S3_BUCKET", BUCKET)
    assert f"s3://{bucket}/{prefix}/running cannot be read: {reason}" in line
    assert line.endswith(".")
    assert "Traceback" not in out + error
    assert "hush-hush" not in out + error


def test_a_missing_snapshot_object_fails_the_start_of_a_node_without_local_data(
    s3: Seaweed, start: Start, prefix: str
) -> None:
    url = f"http://127.0.0.1:{s3.address[1]}"
    node = start(variables=snapshot_settings(url, prefix), setup=NO_WAIT)
    node.create("d")
    assert take(node) == "valid auth\n;empty"
    node.kill()
    found = objects_under(s3.client, prefix)
    (_, name) = manifests(found)[1].files
    key = f"{prefix}/{name}"
    s3.client.delete_object(Bucket=BUCKET, Key=key)
    node.start()
    node.kill()
    shutil.rmtree(node.data)
    with pytest.raises(AssertionError):
        node.start()
    assert (
        f"s3://{BUCKET}/{key} is damaged at byte 0: the manifest names it, but there is no such"
        " object; nothing was changed. Start a member whose replica set has a primary with a new"
        " NUN_S3_PREFIX. On any other node, restore an earlier version of the object, or read from"
        " a good copy with NUN_S3_READ_PREFIX." in node.log
    )
    assert "Traceback" not in node.log


def test_a_new_node_starts_on_a_prefix_only_when_its_node_has_stopped(
    s3: Seaweed, start: Start, prefix: str, tmp_path: Path
) -> None:
    settings = snapshot_settings(f"http://127.0.0.1:{s3.address[1]}", prefix)
    production = start(variables=settings)
    production.create("shop")
    # This start is that of a node with data.
    production.stop()
    production.start()
    wait_until(lambda: heartbeat_of(s3.client, prefix), "the first heartbeat")
    laptop = Process(tmp_path / "laptop", variables=settings)
    with pytest.raises(AssertionError):
        laptop.start()
    assert f"Another node is running on s3://{BUCKET}/{prefix}: " in laptop.log
    assert "Traceback" not in laptop.log
    production.create("later")
    assert production.stop() == 0
    with laptop:
        assert {"shop", "later"} <= set(databases(laptop))
        assert "whether another node still runs" not in laptop.log.partition("Another node")[2]


def test_a_member_hands_nothing_over_because_its_replica_set_may_go_on(
    s3: Seaweed, start: Start, prefix: str
) -> None:
    settings = snapshot_settings(f"http://127.0.0.1:{s3.address[1]}", prefix)
    address = f"127.0.0.1:{free_ports(1)[0]}"
    member = start(variables=settings | {"NUN_TCP_ADDR": address, "NUN_REPLICATE_ADDR": address})
    wait_until(lambda: "is ready" in member.log, "the replica set")
    member.create("shop")
    assert member.stop() == 0
    assert "lacks all later writes" in start(variables=settings).log


def test_a_node_that_goes_on_under_a_new_prefix_has_no_successor_in_the_old_one(
    s3: Seaweed, start: Start, prefix: str
) -> None:
    settings = snapshot_settings(f"http://127.0.0.1:{s3.address[1]}", prefix)
    node = start(variables=settings)
    node.create("shop")
    assert node.stop() == 0
    node.variables["NUN_S3_PREFIX"] = f"{prefix}-new"
    node.start()
    assert "lacks all later writes" in start(variables=settings).log


def test_a_node_can_be_stopped_while_it_waits_for_its_prefix(
    s3: Seaweed, prefix: str, tmp_path: Path
) -> None:
    s3.client.put_object(Bucket=BUCKET, Key=f"{prefix}/running", Body=b"of a crashed node")
    settings = snapshot_settings(f"http://127.0.0.1:{s3.address[1]}", prefix)
    node = Process(tmp_path, variables=settings)
    node.launch()
    node.wait_for_start(lambda: "whether another node still runs" in node.log)
    node.stop()
    assert heartbeat_of(s3.client, prefix) == b"of a crashed node"


# -- moving and coming back ------------------------------------------------------------------------


def test_a_node_without_local_data_restores_everything_from_s3(
    s3: Seaweed, start: Start, prefix: str
) -> None:
    url = f"http://127.0.0.1:{s3.address[1]}"
    settings = snapshot_settings(url, prefix, NUN_DECLUTTER_INTERVAL=NEVER)
    first = start(variables=settings)
    for name in ("one", "two", "gone"):
        first.create(name)
    first.admin("use-db one tok", "create-user ann ann-pwd", "set-permissions ann rwix *")
    with first.select("one") as client:
        for number in range(3_000):
            client.send(b"set k-%d v-%d\n" % (number, number))
        for _ in range(3_000):
            client.response()
    first.admin("use-db two tok", "set a 1")
    first.admin("drop-db gone")
    assert take(first) == "valid auth\n;empty"
    # This write is in no snapshot, so it is lost with the machine.
    first.admin("use-db two tok", "set late 1")
    first.kill()
    assert len(manifests(objects_under(s3.client, prefix))[1].parts) == 10

    second = start(variables=settings, setup=NO_WAIT)
    check_restored(second)
    assert "late" not in second.admin("use-db two tok", "keys")
    second.create("three")
    second.admin("use-db one tok", "set k-1 new")
    for again in range(3):
        second.kill()
        second.start()
        check_restored(second)
        assert "value new" in second.admin("use-db one tok", "get k-1"), again
        assert "three" in databases(second)
    assert take(second) == "valid auth\n;empty"
    assert second.stop() == 0
    no_trace_of_trouble(second.log)

    # A third node starts from the second node's snapshots, whose ids and epochs have advanced.
    third = start(variables=settings)
    assert "value new" in third.admin("use-db one tok", "get k-1")
    assert "three" in databases(third)
    # Kill the node before its first write, and again right after that write.
    third.kill()
    third.start()
    check_restored(third)
    third.create("four")
    third.kill()
    third.start()
    assert "four" in databases(third)
    assert take(third, whole=True) == "valid auth\n;empty"
    found = manifests(objects_under(s3.client, prefix))
    assert {one.header.name for one in found.values()} == {
        b"$admin",
        b"one",
        b"two",
        b"three",
        b"four",
    }
    assert len({one.header.database_id for one in found.values()}) == 5


def check_restored(node: Process) -> None:
    """Assert that a node has the first node's databases, data, users and permissions."""
    listed = databases(node)
    assert "one" in listed
    assert "gone" not in listed
    with node.tcp() as client:
        assert client.ask("use-db one ann ann-pwd") == [b"ok \n"]
        assert client.ask("get k-2999")[0] == b"value v-2999\n"
        assert client.ask("set k-0 v-0") == [b"ok \n"]
        assert client.ask("use-db one ann wrong")[-1].startswith(b"error ")
    assert "value 1" in node.admin("use-db two tok", "get a")


def test_a_node_moves_its_snapshots_to_s3_and_back_to_disk(
    s3: Seaweed, start: Start, prefix: str
) -> None:
    url = f"http://127.0.0.1:{s3.address[1]}"
    node = start(variables={"NUN_DECLUTTER_INTERVAL": NEVER})
    node.create("d")
    node.admin("use-db d tok", "set k 1")
    assert node.stop() == 0

    node.variables |= snapshot_settings(url, prefix, NUN_DECLUTTER_INTERVAL=NEVER)
    node.start()
    # Nothing has changed since the last snapshot, but S3 is empty, so all databases are uploaded.
    assert take(node) == "valid auth\n;empty"
    assert set(manifests(objects_under(s3.client, prefix))) == {0, 1}
    node.kill()
    # Delete the local snapshots, but keep the log.
    node.start()
    node.admin("use-db d tok", "set more 2")
    node.kill()
    for path in node.data.glob("database-*"):
        path.unlink()
    node.start()
    assert "value 2" in node.admin("use-db d tok", "get more")
    assert node.stop() == 0
    node.variables["NUN_STORAGE_STRATEGY"] = "disk"
    node.start()
    assert "value 1" in node.admin("use-db d tok", "get k")

    # A node with data of its own refuses to use these snapshots.
    other = start()
    other.kill()
    other.variables |= snapshot_settings(url, prefix)
    with pytest.raises(AssertionError):
        other.start()
    assert "are not those of this data directory" in other.log
    assert "Traceback" not in other.log


# -- trouble while it runs -------------------------------------------------------------------------


def test_a_slow_s3_server_does_not_delay_clients(
    start: Start, proxy: FaultProxy, prefix: str
) -> None:
    node = start(variables=snapshot_settings(proxy.url, prefix, NUN_DECLUTTER_INTERVAL=NEVER))
    for number in range(5):
        node.create(f"d{number}")
    proxy.response_delay = 0.3
    writing = Writing(node, "d0")
    began = time.monotonic()
    assert take(node) == "valid auth\n;empty"
    took = time.monotonic() - began
    held_up = writing.end()
    print(f"slow: a snapshot took {took:.2f} s, writes were held up for {held_up:.0%} of it")
    assert took > 0.5
    assert held_up < HELD_UP


@pytest.mark.parametrize("sent", [0, 2])
def test_an_interrupted_upload_does_not_replace_the_object(
    s3: Seaweed, prefix: str, sent: int
) -> None:
    host = f"127.0.0.1:{s3.address[1]}"
    client = connect(f"http://{host}", KEY_ID, SECRET, retries=0)
    objects = Prefix(client, BUCKET, prefix)
    objects.put("manifest", BytesIO(b"old"))

    def break_off(request: Any, **_: object) -> None:
        with closing(HTTPConnection(host, timeout=LIMIT)) as connection:
            path = urlsplit(request.url).path
            connection.request("PUT", path, request.body.read(sent), dict(request.headers))
            connection.sock.shutdown(socket.SHUT_WR)
            connection.getresponse().read()
        raise ConnectionClosedError(endpoint_url=host)

    client.meta.events.register("before-send", break_off)
    with pytest.raises(StorageUnavailable):
        objects.put("manifest", BytesIO(b"new"))
    assert objects_under(s3.client, prefix) == {"manifest": b"old"}


def test_connections_to_s3_that_are_cut_during_snapshots_corrupt_nothing(
    s3: Seaweed, start: Start, proxy: FaultProxy, prefix: str
) -> None:
    node = start(variables=snapshot_settings(proxy.url, prefix, NUN_DECLUTTER_INTERVAL="0.05"))
    for name in ("d", "e"):
        node.create(name)
    rng = random.Random(seed := random.randrange(1 << 32))
    print(f"seed {seed}")
    writers = [Writing(node, "d", 2_000), Writing(node, "e", 3)]
    seen = set()
    cuts = 0
    while cuts < CUTS or (len(seen) <= 3 and cuts < 8 * CUTS):
        proxy.passed = 0
        wait_until(lambda: proxy.passed, "a request")
        # Wait longer before the cut as the loop goes on, so that some snapshots complete even on a
        # slow machine.
        time.sleep(rng.random() * 0.06 * 2 ** (cuts // CUTS))
        cuts += 1
        proxy.switch("refuses")
        if cuts == 1:
            # Keep the first cut until a snapshot has failed, because after a short cut the retry of
            # an S3 request may succeed.
            wait_until(lambda: "the previous one stays: s3://" in node.log, "a failure")
        found = manifests(objects_under(s3.client, prefix))
        seen.add(tuple(one.header.index for _, one in sorted(found.items())))
        proxy.switch("open")
    held_up = max(writer.end() for writer in writers)
    print(f"cut {cuts} times: writes held up for {held_up:.0%} of the time, {len(seen)} states")
    assert held_up < HELD_UP
    assert len(seen) > 3
    assert "a snapshot could not be written, the previous one stays: s3://" in node.log
    assert node.stop() == 0
    no_trace_of_trouble(node.log, ["a snapshot could not be written"])
    left = objects_under(s3.client, prefix)
    read = manifests(left)
    assert {one.header.name for one in read.values()} == {b"$admin", b"d", b"e"}
    for writer, number in zip(writers, sorted(read)[1:], strict=True):
        assert entries_of(left, read[number]) >= writer.values.items()


@pytest.mark.campaign
def test_an_s3_server_that_is_killed_during_snapshots_corrupts_nothing(
    s3: Seaweed, start: Start, proxy: FaultProxy, prefix: str
) -> None:
    node = start(variables=snapshot_settings(proxy.url, prefix, NUN_DECLUTTER_INTERVAL="0.05"))
    node.create("d")
    writing = Writing(node, "d", 2_000)
    for number in range(KILLS):
        proxy.passed = 0
        wait_until(lambda: proxy.passed > 20, "some requests")
        s3.kill()
        if number == 0:
            wait_until(lambda: "the previous one stays: s3://" in node.log, "a failure")
        proxy.switch("refuses")
        s3.start()
        manifests(objects_under(s3.client, prefix))
        proxy.switch("open")
    wait_until(lambda: "snapshots can be written again" in node.log, "a snapshot")
    held_up = writing.end()
    print(f"killed {KILLS} times: writes held up for {held_up:.0%} of the time")
    assert held_up < HELD_UP
    # A shutdown does not wait forever for S3, because the log has the writes that S3 lacks.
    s3.kill()
    node.admin("use-db d tok", "set last 1")
    assert node.stop() == 0
    s3.start()
    node.start()
    assert "value 1" in node.admin("use-db d tok", "get last")
    assert node.stop() == 0
    read = manifests(objects_under(s3.client, prefix))
    assert {one.header.name for one in read.values()} == {b"$admin", b"d"}


def test_only_one_of_two_nodes_with_the_same_prefix_can_write_snapshots(
    s3: Seaweed, start: Start, prefix: str
) -> None:
    url = f"http://127.0.0.1:{s3.address[1]}"
    settings = snapshot_settings(url, prefix, NUN_DECLUTTER_INTERVAL=NEVER)
    nodes = [start(variables=settings, setup=NO_WAIT) for _ in range(2)]
    for name, node in zip("ab", nodes, strict=True):
        node.create(name)
    responses = [""] * 2

    def race(number: int) -> None:
        responses[number] = take(nodes[number])

    threads = [threading.Thread(target=race, args=(number,)) for number in range(2)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(LIMIT)
    output = [take(node) for node in nodes]
    (lost,) = [number for number in range(2) if not output[number].endswith("empty")]
    assert f"the snapshots in s3://{BUCKET}/{prefix} are not those of this data" in output[lost]
    assert "empty" in nodes[lost].admin(f"use-db {'ab'[lost]} tok", "set k 1")
    read = manifests(objects_under(s3.client, prefix))
    assert [one.header.name for one in read.values()] == [b"$admin", b"ba"[lost : lost + 1]]


# -- many databases --------------------------------------------------------------------------------

MANY = 500


def test_a_node_starts_from_five_hundred_small_databases_in_s3(
    s3: Seaweed, start: Start, proxy: FaultProxy, tmp_path: Path, prefix: str
) -> None:
    put_many(s3.client, prefix, MANY)
    proxy.response_delay = 0.02
    before = time.monotonic()
    node = start(variables=snapshot_settings(proxy.url, prefix, NUN_S3_MAX_INFLIGHT_REQUESTS="20"))
    took = time.monotonic() - before
    print(f"{MANY} databases: started in {took:.1f} s")
    listed = databases(node)
    assert f"d{MANY}" in listed
    for number in (1, MANY // 2, MANY):
        assert f"value of {number}" in node.admin(f"use-db d{number} tok", "get k")


def test_an_erased_value_is_removed_from_the_bucket(s3: Seaweed, start: Start, prefix: str) -> None:
    node = start(variables=snapshot_settings(f"http://127.0.0.1:{s3.address[1]}", prefix))
    node.create("d")
    node.admin("use-db d tok", *(f"set {number} {'v' * 5000}" for number in range(150)))
    node.admin("use-db d tok", "set k Lovelace", "snapshot", "remove k", "snapshot")
    assert b"Lovelace" in b"".join(objects_under(s3.client, prefix).values())
    assert node.admin("snapshot true d", "oplog-clean").strip().endswith(" bytes")
    assert b"Lovelace" not in b"".join(objects_under(s3.client, prefix).values())
