"""The pipeline: order, batches, back-pressure, time slices, and a log that is failing or slow."""

from typing import NoReturn

import pytest
from twisted.logger import capturedLogs

from nuntwist.base.limits import Limits
from nuntwist.core.protocol.calls.call import DeclaredOperation
from nuntwist.testing import LineConnection, MemoryNode
from tests.support.memory_nodes.faulty import LateOplog


def connect(node: MemoryNode, *commands: str) -> LineConnection:
    connection = node.tcp()
    for command in ("use-db d t", *commands):
        connection.send(command)
    connection.received()
    return connection


@pytest.fixture
def oplog() -> LateOplog:
    return LateOplog()


@pytest.fixture
def node(oplog: LateOplog) -> MemoryNode:
    node = MemoryNode(oplog)
    node.admin("create-db d t").close()
    return node


# -- order ---------------------------------------------------------------------------------------


def test_thousands_of_pipelined_commands_get_their_responses_in_order(node: MemoryNode) -> None:
    client = connect(node)
    count = 5000
    client.send("\n".join(f"set k{i} {i}\nget k{i}" for i in range(count)))
    expected = "".join(f"ok \nvalue {i}\nok \n" for i in range(count))
    assert client.received() == expected


def test_a_command_that_waits_keeps_its_place(node: MemoryNode) -> None:
    client = node.tcp()
    client.send("auth nun nun-pwd\ncreate-db e t\nuse-db e t\nset a 1\nget a\nping")
    assert client.received() == (
        "valid auth\nok \ncreate-db success\nok \nok \nok \nvalue 1\nok \npong\nok \n"
    )


def test_events_come_before_the_writers_ok_and_in_the_order_of_the_log(node: MemoryNode) -> None:
    writer, watcher = connect(node, "watch a"), connect(node, "watch a", "watch b")
    writer.send("set a 1\nset b 2\nset a 3\nremove a")
    assert writer.received() == (
        "changed a 1\nchanged-version a 0 1\nok \n"
        "ok \n"
        "changed a 3\nchanged-version a 1 3\nok \n"
        "removed a\nok \n"
    )
    assert watcher.received() == (
        "changed a 1\nchanged-version a 0 1\n"
        "changed b 2\nchanged-version b 0 2\n"
        "changed a 3\nchanged-version a 1 3\n"
        "removed a\n"
    )


def test_a_turn_is_one_log_write(node: MemoryNode, oplog: LateOplog) -> None:
    batches = oplog.segments
    clients = [connect(node) for _ in range(5)]
    for number, client in enumerate(clients):
        client.protocol.dataReceived(b"set k%d 1\nset k%d 2\n" % (number, number))
    assert all(client.received() == "" for client in clients)
    node.settle()
    assert oplog.segments == batches + 1
    assert all(client.received() == "ok \nok \n" for client in clients)


def test_log_indexes_have_no_gaps_and_stamps_never_decrease(
    node: MemoryNode, oplog: LateOplog
) -> None:
    client = connect(node)
    client.send("set a 1\nincrement n\nset b 2\nremove a\nset a 2")
    ops = [op for batch in oplog.read(0) for op in batch]
    assert [op.index for op in ops] == list(range(1, len(ops) + 1))
    created, set_a, increment, set_b, remove, again = [op.stamp for op in ops]
    # A write on the fast path gets the same timestamp as the operation before it in its batch.
    assert created < set_a == increment == set_b < remove == again


# -- a log that refuses writes ---------------------------------------------------------------------


def test_reads_and_watches_still_work_while_the_log_refuses_writes(
    node: MemoryNode, oplog: LateOplog
) -> None:
    client, watcher = connect(node, "set a 1", "set b 1"), connect(node, "watch a", "watch b")
    admin = node.admin("use-db d t")
    oplog.refuse("No space left on device")
    refused = "error storage unavailable: No space left on device \n"
    client.send("set a 2\nget a\nremove b\nincrement n\nget b\nwatch a")
    assert client.received() == (f"{refused}value 1\nok \n{refused}{refused}value 1\nok \nok \n")
    for command in ("create-db e t", "drop-db d", "create-user ana s"):
        assert admin.ask(command) == refused
    assert watcher.received() == ""
    oplog.refusal = oplog.failed = None
    oplog.progressed()
    assert client.ask("set a 3").endswith("ok \n")
    assert watcher.received() == "changed a 3\nchanged-version a 1 3\n"
    assert admin.ask("create-db e t") == "create-db success\nok \n"
    assert admin.ask("get $$user_ana") == "value <Empty>\nok \n"
    ops = [op for batch in oplog.read(0) for op in batch]
    assert [op.index for op in ops] == list(range(1, len(ops) + 1))


# -- a log that becomes durable later --------------------------------------------------------------


def test_no_response_or_event_reveals_a_write_before_it_is_durable(
    node: MemoryNode, oplog: LateOplog
) -> None:
    writer, watcher = connect(node, "set a 1", "set b 1"), connect(node, "watch a")
    reader = connect(node)
    oplog.hold()
    writer.send("set a 2")
    assert writer.received() == watcher.received() == ""
    assert reader.ask("get b") == "value 1\nok \n"
    assert reader.ask("get a") == ""
    assert reader.ask("get b") == ""
    writer.send("remove b")
    oplog.flush(1)
    node.settle()
    assert writer.received() == "ok \n"
    assert watcher.received() == "changed a 2\nchanged-version a 1 2\n"
    assert reader.received() == "value 2\nok \nvalue 1\nok \n"
    assert reader.ask("get b") == ""
    oplog.flush()
    node.settle()
    assert writer.received() == "ok \n"
    assert reader.received() == "value <Empty>\nok \n"


def test_a_listing_waits_until_the_latest_write_is_durable(
    node: MemoryNode, oplog: LateOplog
) -> None:
    client, other = connect(node), connect(node)
    oplog.hold()
    client.send("set a 1")
    other.send("keys")
    assert other.received() == ""
    oplog.flush()
    node.settle()
    assert other.received() == "keys ,$connections,a\nok \n"


def test_create_db_waits_until_it_is_durable(node: MemoryNode, oplog: LateOplog) -> None:
    admin, other = node.admin(), node.tcp()
    oplog.hold()
    admin.send("create-db e t\nping")
    other.send("use-db e t")
    assert admin.received() == other.received() == ""
    oplog.flush()
    node.settle()
    assert admin.received() == "create-db success\nok \npong\nok \n"
    assert other.received() == "ok \n"


# -- back-pressure and turns -----------------------------------------------------------------------


def test_input_is_paused_while_a_client_does_not_read_its_responses(node: MemoryNode) -> None:
    client = connect(node, "set k " + "x" * 1000)
    producer = client.transport.producer
    producer.pauseProducing()
    assert client.transport.producerState == "paused"
    client.protocol.dataReceived(b"get k\nset k 1\n")
    node.settle()
    assert client.received() == ""
    assert connect(node).ask("get k") == f"value {'x' * 1000}\nok \n"
    producer.resumeProducing()
    node.settle()
    assert client.received() == f"value {'x' * 1000}\nok \nok \n"
    assert client.transport.producerState == "producing"


def test_large_responses_are_built_over_several_turns() -> None:
    node = MemoryNode(limits=Limits(output_high_water=10_000))
    node.admin("create-db d t").close()
    client = connect(node, "set k " + "x" * 3000)
    client.protocol.dataReceived(b"get k\n" * 40)
    client.transport.producer.pauseProducing()
    node.settle()
    first = len(client.taken())
    assert 10_000 <= first <= 16_000
    client.transport.producer.resumeProducing()
    node.settle()
    assert first + len(client.taken()) == 40 * len("value \nok \n" + "x" * 3000)


def test_a_watcher_that_does_not_read_is_closed_and_counted() -> None:
    node = MemoryNode(limits=Limits(output_limit=20_000))
    node.admin("create-db d t").close()
    slow, quick, writer = connect(node, "watch k"), connect(node, "watch k"), connect(node)
    slow.transport.producer.pauseProducing()
    for _ in range(10):
        writer.send("set k " + "x" * 3000)
        quick.received()
    assert slow.transport.aborted
    assert slow.closed
    assert node.core.counters.watchers_closed == 1
    assert not quick.closed
    assert writer.ask("get $connections") == "value 2\nok \n"


def test_the_largest_backlogs_are_closed_when_total_output_exceeds_its_limit() -> None:
    node = MemoryNode(limits=Limits(output_limit=100_000, output_total=400_000))
    node.admin("create-db d t").close()
    maximum = [connect(node, "watch k", "watch big") for _ in range(3)]
    few = [connect(node, "watch k") for _ in range(10)]
    quick, writer = connect(node, "watch k", "watch big"), connect(node)
    for client in (*maximum, *few):
        client.transport.producer.pauseProducing()
    for _ in range(8):
        writer.send("set big " + "x" * 3000)
    for _ in range(20):
        writer.send("set k " + "x" * 300)
        quick.received()
    assert node.core.counters.watchers_closed == 0
    # So far 3 * 60 KB + 10 * 12 KB are queued. Another 13 * 24 KB exceeds the total limit.
    for _ in range(40):
        writer.send("set k " + "x" * 300)
        quick.received()
    closed = [client.transport.aborted for client in maximum]
    assert any(closed)
    assert not any(client.transport.aborted for client in (*few, quick, writer))
    assert node.core.counters.watchers_closed == sum(closed)
    # Clients that were closed or that resume reading no longer count towards the total.
    for client in few:
        client.transport.producer.resumeProducing()
        node.settle()
        client.received()
    before = node.core.counters.watchers_closed
    for _ in range(100):
        writer.send("set k " + "x" * 3000)
        for client in (quick, *few):
            client.received()
    assert node.core.counters.watchers_closed <= before + closed.count(False)
    assert not any(client.transport.aborted for client in (*few, quick, writer))


def test_output_for_a_closed_session_does_not_count_towards_the_total() -> None:
    node = MemoryNode(limits=Limits(output_limit=100_000, output_total=400_000))
    node.admin("create-db d t").close()
    delivery = node.core.pipeline.delivery
    for _ in range(20):
        slow = connect(node, "watch k")
        slow.transport.producer.pauseProducing()
        gone = slow.protocol.session
        slow.close()
        delivery.send(gone, b"x" * 50_000)
        gone.output.set_paused(True)
        delivery.send(gone, b"x" * 50_000)
    assert not delivery._slow_readers._waiting_for
    quick = connect(node, "watch k")
    assert quick.ask("set k 1").endswith("ok \n")
    assert node.core.counters.watchers_closed == 0


class Ticking(MemoryNode):
    """A node whose clock advances each time the scheduler reads it."""

    def tick(self, seconds: float) -> None:
        clock = self.clock

        def look() -> float:
            clock.now += seconds
            return clock.now

        self.node.core.pipeline.scheduler.seconds = look


def test_a_busy_client_yields_to_others_when_its_turn_is_over() -> None:
    node = Ticking(limits=Limits(slice_commands=10, turn_seconds=0.004))
    node.admin("create-db d t").close()
    busy, other = connect(node), connect(node)
    node.tick(0.001)
    busy.protocol.dataReceived(b"set k 1\n" * 1000)
    other.protocol.dataReceived(b"ping\n")
    answered_before_the_other = None
    answered = 0
    while node.clock.getDelayedCalls():
        node.clock.advance(0.0001)
        answered += busy.received().count("ok")
        if other.received() == "pong\nok \n":
            answered_before_the_other = answered
    assert answered == 1000
    assert answered_before_the_other is not None
    assert answered_before_the_other < 200


def test_a_change_for_many_watchers_is_sent_in_slices() -> None:
    node = MemoryNode(limits=Limits(sends=3))
    node.admin("create-db d t").close()
    watchers = [connect(node, "watch k") for _ in range(10)]
    writer = connect(node)
    writer.protocol.dataReceived(b"set k 1\n")
    shares = []
    node.core.pipeline.batches.commit()
    while node.core.pipeline.delivery.busy:
        shares.append(sum(bool(watcher.taken()) for watcher in watchers))
        node.core.pipeline.delivery.pump()
    shares.append(sum(bool(watcher.taken()) for watcher in watchers))
    assert sum(shares) == 10
    assert max(shares) <= 3
    node.settle()
    assert writer.received() == "ok \n"
    writer.send("set k 2\nset k 3")
    for watcher in watchers:
        assert watcher.received() == (
            "changed k 2\nchanged-version k 1 2\nchanged k 3\nchanged-version k 2 3\n"
        )


def test_too_many_watches_are_refused() -> None:
    node = MemoryNode(limits=Limits(watches=2))
    node.admin("create-db d t").close()
    client = connect(node, "watch a", "watch b")
    assert client.ask("watch c") == "error too many watches: the limit is 2 \n"
    assert client.ask("watch a") == "ok \n"
    client.send("unwatch a")
    client.received()
    assert client.ask("watch c") == "ok \n"


# -- the end of connections ------------------------------------------------------------------------


def test_a_closed_connection_leaves_nothing_behind(node: MemoryNode) -> None:
    client, other = connect(node, "watch a", "watch b"), connect(node, "watch $connections")
    client.protocol.dataReceived(b"set a 1\n")
    client.close()
    database = node.core.catalogue.by_name[b"d"]
    assert b"a" not in database.watchers
    assert b"b" not in database.watchers
    assert other.received() == "changed $connections 1\nchanged-version $connections 2 1\n"
    assert other.ask("get a") == "value 1\nok \n"
    assert node.core.counters.connections == 1
    other.close()
    assert node.core.counters.connections == 0
    assert not database.watchers
    assert not database.sessions


def test_a_client_that_half_closes_gets_all_its_responses(
    node: MemoryNode, oplog: LateOplog
) -> None:
    client = connect(node)
    oplog.hold()
    client.protocol.dataReceived(b"set a 1\nget a\n")
    client.protocol.readConnectionLost()
    node.settle()
    assert not client.closed
    oplog.flush()
    node.settle()
    assert client.received() == "ok \nvalue 1\nok \n"
    assert client.closed


def test_reads_of_removed_keys_leave_no_tombstones(node: MemoryNode) -> None:
    client = connect(node, "set a 1", "set b 1")
    client.send("remove a\nremove b\nset b 2\nget a\nget b")
    assert client.received() == "ok \nok \nok \nvalue <Empty>\nok \nvalue 2\nok \n"
    database = node.core.catalogue.by_name[b"d"]
    assert database.find(b"a") is None
    assert [op.key for shard in database.shards for op in shard.values() if op.value is None] == []


def test_an_error_in_a_later_turn_ends_that_connection_alone(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A handler has a bug. Its client must not hang, and other clients must not be held up."""

    def broken(*arguments: object) -> NoReturn:
        raise ZeroDivisionError

    monkeypatch.setitem(node.core.registry.operations, "ping", DeclaredOperation(broken))
    bad, good = connect(node), connect(node)
    bad.transport.producer.pauseProducing()
    bad.protocol.dataReceived(b"get k\nping\nget k\n")
    good.protocol.dataReceived(b"get k\n")
    with capturedLogs() as logged:
        bad.transport.producer.resumeProducing()
        node.settle()
    assert bad.closed
    failures = [event["log_failure"].type for event in logged if "log_failure" in event]
    assert failures == [ZeroDivisionError]
    assert good.received() == "value <Empty>\nok \n"
    assert good.ask("get k") == "value <Empty>\nok \n"
