"""A whole node on a slow, full or failing disk: its responses, its events, and its restart."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import maybeDeferred

from nuntwist.base.limits import Limits
from nuntwist.errors import LogFailed
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import Connection, MemoryNode, client_frame
from tests.support.memory_nodes.faulty import FaultyFiles, Threads
from tests.support.memory_nodes.held_threads import LateNode
from tests.support.memory_nodes.restarts import killed, state
from tests.support.memory_nodes.simulated_files import SimulatedFiles

LIMIT = 5_000


# -- any fault at any moment -----------------------------------------------------------------------


class Machine:
    """A node, its disk, and a client that sends commands without waiting for responses.

    :ivar states: the state after each log index.
    :ivar sent: for each pending command, the log index just after it was sent.
    :ivar promised: the highest log index that a response has revealed.
    """

    def __init__(self, durability: str) -> None:
        self.durability, self.files = durability, FaultyFiles()
        self.states = {0: state(MemoryNode())}
        self.promised = 0
        self.restart()
        for command in ("create-db d t", "use-db d t"):
            self.send(command)
        self.run_all()

    def restart(self) -> None:
        """Crash and restart the node. With durability ``disk``, the power is lost too."""
        self.files.restart(power_lost=self.durability == "disk")
        self.threads, self.sent = Threads(), list[int]()
        self.failed: list[str] = []
        log = FileOplog(self.files, 1, self.threads, LIMIT, self.durability, self.failed.append)
        self.node = MemoryNode(log, DiskStorage(self.files, maybeDeferred))
        self.journal = self.node.core.pipeline.journal
        assert self.journal.index >= self.promised
        assert state(self.node) == self.states[self.journal.index]
        self.client = self.node.admin()
        if b"d" in self.node.core.catalogue.by_name:
            assert self.client.ask("use-db d t") == "ok \n"

    def send(self, command: str) -> None:
        self.client.protocol.dataReceived(command.encode() + b"\n")
        self.sent.append(self.journal.index)
        self.states[self.journal.index] = state(self.node)

    def run_all(self) -> None:
        while self.threads.calls:
            self.threads.run()
            self.node.settle()

    def do(self, name: str, argument: str) -> None:
        """Perform one step, and record the responses that it releases."""
        if name == "send":
            self.send(argument)
        elif name == "snapshot":
            self.node.core.snapshots.take_changed().addErrback(lambda _: None)
        elif name == "fail":
            self.files.fail_next(argument)
        elif name == "room":
            self.files.room = int(argument) if argument else None
        elif name == "tick":
            self.node.oplog.tick()
        else:
            self.run_all() if name == "run all" else self.threads.run()
        self.node.settle()
        for line in self.client.received().splitlines():
            if line == "ok " or line.startswith("error "):
                self.promised = max(self.promised, self.sent.pop(0))


COMMANDS = ("set a 1", "set b 2", "remove a", "increment n", "get n", "create-db e t", "drop-db e")
STEPS = st.one_of(
    st.tuples(st.just("send"), st.sampled_from(COMMANDS)),
    st.tuples(st.sampled_from(["run", "run all", "tick", "snapshot", "restart"]), st.just("")),
    st.tuples(st.just("fail"), st.sampled_from(["write", "sync", "open", "rename"])),
    st.tuples(st.just("room"), st.sampled_from(["", "0", "90", "300"])),
)


@given(durability=st.sampled_from(["os", "disk"]), steps=st.lists(STEPS, max_size=40))
def test_acknowledged_writes_survive_random_disk_faults_and_restarts(
    durability: str, steps: list[tuple[str, str]]
) -> None:
    machine = Machine(durability)
    for name, argument in steps:
        if name != "restart":
            with suppress(LogFailed):
                machine.do(name, argument)
        if name == "restart" or machine.failed:
            machine.restart()
    machine.restart()


def test_kills_before_each_snapshot_do_not_fill_the_log() -> None:
    """The bytes that a start replays count towards the threshold for the next snapshot."""
    files = SimulatedFiles()
    for _ in range(40):
        files = killed(files)
        log, storage = FileOplog(files, 1, limit=LIMIT), DiskStorage(files, maybeDeferred)
        node = MemoryNode(log, storage, limits=Limits(replay=LIMIT // 4))
        client = node.admin("create-db d t", "use-db d t")
        written = log.appended
        while log.appended - written < LIMIT // 8:
            assert client.ask("set k " + "v" * 50) == "ok \n"
        if node.core.snapshots.is_due():
            node.core.snapshots.take_changed()
            node.settle()


# -- a slow disk -----------------------------------------------------------------------------------


@pytest.fixture
def node() -> LateNode:
    return LateNode()


def test_an_error_that_depends_on_an_unflushed_write_waits_for_the_flush(node: LateNode) -> None:
    writer, other = node.user(), node.user()
    assert writer.ask("set n 1") == "ok \n"
    node.hold()
    writer.send("set a 2\nset n abc")
    other.send("set-safe a -1 mine\nincrement n\nremove nothing")
    assert other.received() == ""
    node.flush()
    assert other.received() == "ok \nerror Key is not numeric \nok \n"


def test_arbiters_are_notified_of_a_conflict_only_when_it_is_durable() -> None:
    node = LateNode(strategy="arbiter")
    writer, arbiter, late = node.user(), node.user(), node.user()
    writer.send("set a 2")
    arbiter.ask("arbiter")
    node.hold()
    writer.send("set-safe a 0 conflict")
    late.send("arbiter")
    admin = node.admin("use-db d t")
    admin.send("debug pending-conflicts")
    assert arbiter.received() + late.received() + admin.received() == ""
    node.flush()
    assert "resolve" in arbiter.received()
    assert "conflicts_a" in admin.received()


def test_only_the_first_of_two_unflushed_creations_of_a_database_succeeds(node: LateNode) -> None:
    first, second = node.admin(), node.admin()
    node.hold()
    first.send("create-db e t")
    second.send("create-db e t2")
    assert first.received() + second.received() == ""
    node.flush()
    assert first.received() == "create-db success\nok \n"
    assert second.received() == "error database already exists \n"


def test_clients_that_close_or_half_close_during_a_flush_are_handled_after_it(
    node: LateNode,
) -> None:
    web, ending, http = node.ws(), node.user(), Connection(node, node.site)
    web.ask("use-db d t")
    node.hold()
    web.send("set x 1")
    web.deliver(client_frame(b"\x03\xe8", 8))
    web.close()
    ending.send("set z 1")
    ending.protocol.readConnectionLost()
    body = b"use-db d t;set y 1"
    http.deliver(b"POST / HTTP/1.1\r\nHost: l\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
    assert ending.received() == http.taken().decode() == ""
    node.flush()
    assert not node.frames.clients
    assert (ending.received(), ending.closed) == ("ok \n", True)
    assert http.taken().endswith(b"empty;empty")


def test_a_connection_is_not_read_while_much_output_waits_for_the_disk() -> None:
    node = LateNode(limits=Limits(output_high_water=10_000))
    client = node.user()
    client.ask(f"set long {'v' * 1_000}")
    node.hold()
    client.send("set x 1")
    for _ in range(50):
        client.deliver(b"get long\n")
    assert client.transport.producerState == "paused"
    assert client.protocol.session.output.unsent < 15_000
    node.flush()
    assert client.transport.producerState == "producing"
    # Deliver the input that was held back while the connection was paused.
    client.deliver(b"")
    assert client.received().count("value v") == 50


def test_events_released_by_a_flush_are_sent_to_a_few_watchers_per_turn() -> None:
    node = LateNode(limits=Limits(sends=10))
    watchers = [node.user() for _ in range(35)]
    for watcher in watchers:
        watcher.ask("watch a")
    node.hold()
    node.user().send("set a 2")
    node.threads.run_one()
    assert sum(bool(watcher.transport.value()) for watcher in watchers) <= 10
    node.settle()
    assert all("changed a 2" in watcher.received() for watcher in watchers)


@pytest.mark.parametrize("sends", [2, 100])
def test_a_flush_resumes_every_connection_that_its_held_output_had_paused(sends: int) -> None:
    node = LateNode(limits=Limits(output_high_water=500, sends=sends))
    clients = [node.user() for _ in range(7)]
    clients[0].ask(f"set long {'v' * 1_000}")
    node.hold()
    for client in clients:
        client.send("set x 1")
        client.send("get long")
    assert {client.transport.producerState for client in clients} == {"paused"}
    node.flush()
    node.settle()
    for client in clients:
        assert client.transport.producerState == "producing"
        assert client.received().count("value v") == 1
