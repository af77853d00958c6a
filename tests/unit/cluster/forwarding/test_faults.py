"""Forwarded writes when the primary dies, is isolated, or has not been elected yet."""

import json
import random

import pytest

from nuntwist.base.limits import Limits
from nuntwist.core.protocol.calls.requests import Concern
from nuntwist.testing import LineConnection, client_frame
from tests.support.cases import one_measured, sample, seeds
from tests.support.memory_nodes.held_threads import Threads
from tests.support.memory_nodes.restarts import state
from tests.support.memory_sets.forwarding_set import (
    LateSet,
    at,
    formed,
    forwarder,
    rest,
    until_current,
)
from tests.support.memory_sets.memory_set import MemorySet


@pytest.fixture
def three() -> MemorySet:
    """Return a replica set with the database ``d``. Node 1 is the primary."""
    return formed()


# -- when the primary dies -------------------------------------------------------------------------


class Killed:
    """A replica set whose primary is killed after a given number of messages between the nodes.

    :ivar left: the number of messages until the kill; negative once the primary is dead.
    """

    def __init__(self, after: int, wait: float = 60.0) -> None:
        self.nodes = formed()
        for me in self.nodes.ids:
            forwarder(self.nodes, me)._wait = wait
        self.left = after
        self.nodes.arrived = self._arrived

    def _arrived(self, sender: int, receiver: int) -> None:
        self.left -= 1
        if self.left == -1:
            self.nodes.kill(1)


def test_a_new_primary_runs_the_rest_of_its_own_forwarded_writes() -> None:
    # With this low output limit, a response has room for only a few results. The remaining calls,
    # which are already parsed, go back into the queue of writes to forward.
    nodes = formed(MemorySet(limits=Limits(output_high_water=50)))
    pages = {me: nodes.nodes[me].page("d", "t") for me in (2, 3)}
    nodes.kill(1)
    nodes.run(0.3)
    for me, page in pages.items():
        calls = [{"id": n, "method": "increment", "params": {"key": f"n{me}"}} for n in range(100)]
        page.deliver(b"".join(client_frame(json.dumps(call).encode()) for call in calls))
    nodes.run(3.0)
    for page in pages.values():
        assert [message["result"]["value"] for message in page.messages()] == list(range(1, 101))


@pytest.mark.parametrize("after", one_measured(sample(range(40), 12)))
def test_each_increment_counts_once_whenever_the_primary_dies(after: int) -> None:
    killed = Killed(after)
    nodes = killed.nodes
    clients = {me: at(nodes, me) for me in (2, 3)}
    received = dict.fromkeys(clients, "")
    for _ in range(4):
        for client in clients.values():
            client.send("increment n\nincrement n\nget n")
        nodes.run(0.001)
    nodes.run(8.0)
    assert killed.left < 0
    for me, client in clients.items():
        received[me] += client.received() + rest(nodes, client)
        assert received[me].count("error") == 0
        assert received[me].count("ok \n") == 12
    for me in (2, 3):
        assert at(nodes, me).ask("get n") == "value 16\nok \n"
    assert state(nodes.nodes[2]) == state(nodes.nodes[3])


@pytest.mark.parametrize("after", one_measured(sample(range(40), 12)))
def test_each_admin_command_runs_once_whenever_the_primary_dies(after: int) -> None:
    killed = Killed(after)
    nodes = killed.nodes
    clients = [nodes.nodes[me].admin("use-db d t") for me in (2, 3)]
    for me, client in zip((2, 3), clients, strict=True):
        client.send(f"create-db e{me} t\ncreate-user u{me} t\ncreate-db f{me} t\ndrop-db f{me}")
    nodes.run(8.0)
    assert killed.left < 0
    for client in clients:
        assert client.received() == (
            "create-db success\nok \nok \ncreate-db success\nok \ndrop-db success\nok \n"
        )
    assert state(nodes.nodes[2]) == state(nodes.nodes[3])
    assert {b"e2", b"e3"} <= state(nodes.nodes[2]).keys()


def test_a_secondary_completes_its_pending_writes_after_a_failover() -> None:
    nodes = formed()
    nodes.isolate(3)
    nodes.run(1.0)
    client = at(nodes, 2)
    forwarder(nodes, 2)._wait = 60.0
    client.send("increment n\ncreate-db x y\nget n")
    nodes.kill(1)
    nodes.run(1.0)
    assert client.received() == ""
    nodes.cut.clear()
    nodes.connect(2, 3)
    nodes.run(5.0)
    assert nodes.primary() in (2, 3)
    assert client.received() == "ok \nerror Not auth \nvalue 1\nok \n"


# -- with delayed flushes of the log ---------------------------------------------------------------


@pytest.fixture
def late() -> LateSet:
    """Return a replica set in which nodes 1 and 2 flush their logs only when the test asks."""
    nodes = LateSet()
    formed(nodes)
    for me in (1, 2):
        nodes.threads[me].hold = True
    return nodes


@pytest.mark.parametrize("order", [(1, 2), (2, 1), (3, 1), (3, 2)])
@pytest.mark.parametrize("command", ["set k 1", "create-user ann t"])
def test_a_forwarded_write_is_acknowledged_when_a_majority_has_flushed_it(
    late: LateSet, order: tuple[int, int], command: str
) -> None:
    late.threads[3].hold = True
    client = late.nodes[2].admin("use-db d t")
    client.send(command)
    late.run(0.02)
    assert client.received() == ""
    late.flush(order[0])
    assert client.received() == ""
    late.flush(order[1])
    assert client.received() == "ok \n"


def test_the_result_of_an_uncommitted_write_is_discarded_when_the_primary_dies(
    late: LateSet,
) -> None:
    """The primary has flushed the write and sent its result, but no other node has flushed it."""
    client = at(late, 2)
    forwarder(late, 2)._wait = 60.0
    late.isolate(3)
    client.send("increment n\nget n")
    late.run(0.01)
    late.flush(1)
    (request,) = forwarder(late, 2)._requests.values()
    assert request.outcome is not None
    late.kill(1)
    assert request.outcome is None
    late.flush(2)
    assert client.received() == ""
    late.cut.clear()
    late.connect(2, 3)
    for _ in range(10):
        late.run(0.5)
        late.flush(2)
    assert late.primary() == 2
    assert client.received() == "ok \nvalue 1\nok \n"


# -- without a primary -----------------------------------------------------------------------------


def test_a_write_waits_one_second_for_a_primary_and_then_fails(three: MemorySet) -> None:
    for me in three.ids:
        three.isolate(me)
    three.run(3.0)
    client, later = at(three, 2), at(three, 2)
    client.send("set k 1\nget k\nincrement n")
    three.run(0.9)
    later.send("set k 2")
    assert client.received() == ""
    three.run(0.11)
    assert client.received() == "error no primary \nvalue <Empty>\nok \n"
    three.cut.clear()
    for one, other in ((1, 2), (1, 3), (2, 3)):
        three.connect(one, other)
    three.run(5.0)
    assert later.received() in ("ok \n", "error no primary \n")
    assert client.received() in ("ok \n", "error no primary \n")


def test_a_write_that_arrives_before_the_first_election_runs_after_it() -> None:
    nodes = MemorySet()
    admin = nodes.nodes[3].admin()
    for me in nodes.ids:
        forwarder(nodes, me)._wait = 5.0
    admin.send("create-db d t\nuse-db d t\nset k 1\nget k")
    assert admin.received() == ""
    nodes.run(4.0)
    assert admin.received() == "create-db success\nok \nok \nok \nvalue 1\nok \n"


def test_a_write_sent_to_an_unreachable_primary_has_an_unknown_outcome(three: MemorySet) -> None:
    client, other = at(three, 2), at(three, 2)
    three.isolate(2)
    client.send("increment n")
    three.run(0.01)
    other.send("increment n")
    three.run(0.9)
    assert client.received() + other.received() == ""
    # The node needs 0.5 to 1 s to give up on its primary, and then waits 1 s for a new one.
    three.run(1.2)
    for one in (client, other):
        assert one.received() == "error outcome unknown: no primary answered \n"
    assert forwarder(three, 2).pending == 0


def test_the_timeout_of_a_slow_write_starts_only_when_the_primary_dies(three: MemorySet) -> None:
    threads = Threads()
    threads.hold = True
    three.nodes[1].node.core.secrets._in_thread = threads
    admin = three.nodes[2].admin()
    forwarder(three, 2)._wait = 3.0
    admin.send("create-db e t")
    three.run(10.0)
    three.kill(1)
    three.run(3.0)
    assert admin.received() == "create-db success\nok \n"


def test_a_forwarded_write_completes_once_after_a_brief_disconnection(three: MemorySet) -> None:
    client = at(three, 2)
    client.send("increment n\nget n")
    three.run(three.delay)
    three.pipes[1, 2].end()
    three.pipes[2, 1].end()
    three.run(0.3)
    assert client.received() == ""
    three.connect(1, 2)
    three.run(0.1)
    assert three.primary() == 1
    assert client.received() == "ok \nvalue 1\nok \n"


def test_stopping_a_secondary_fails_its_pending_writes_with_an_unknown_outcome(
    three: MemorySet,
) -> None:
    client = at(three, 2)
    client.send("set k 1")
    forwarder(three, 2).stop()
    assert client.received() == "error outcome unknown: no primary answered \n"


# -- under random faults ---------------------------------------------------------------------------


class Counting:
    """A client that increments its own key, and counts the responses.

    :ivar under_way: the number of pending increments.
    :ivar done: the number of acknowledged increments.
    :ivar unknown: the number of increments whose outcome is unknown.
    """

    def __init__(self, nodes: MemorySet, me: int, name: str) -> None:
        self.node, self.name = me, name
        self.client: LineConnection | None = at(nodes, me)
        self.client.received()
        self.under_way = self.done = self.unknown = 0

    def send(self, count: int) -> None:
        if self.client is not None:
            self.under_way += count
            self.client.send("\n".join([f"increment {self.name}"] * count))

    def look(self) -> None:
        if self.client is None:
            return
        self.client.deliver(b"")
        for line in self.client.received().splitlines():
            self.under_way -= 1
            if line == "ok ":
                self.done += 1
            elif "outcome unknown" in line:
                self.unknown += 1
            else:
                assert line in ("error no primary ", "error not primary ")

    def end(self) -> None:
        """Count the pending increments as unknown, because the node was killed."""
        self.look()
        self.client = None
        self.unknown += self.under_way
        self.under_way = 0


class Faulty:
    """A replica set with random faults, and a client on each node that increments a key."""

    def __init__(self, seed: int, majority: bool) -> None:
        self.nodes = formed(MemorySet(seed=seed, concern=Concern(majority, 1000)))
        self.rng = random.Random(seed)
        self.dead: int | None = None
        self.clients = [Counting(self.nodes, me, f"n{me}") for me in self.nodes.ids]

    def step(self) -> None:
        """Inject or repair one random fault, send increments, and advance the clock."""
        nodes, rng, ids = self.nodes, self.rng, self.nodes.ids
        what = rng.choice(["cut", "one way", "heal", "heal", "slow", "fast", "kill", "start"])
        if what == "cut":
            nodes.isolate(rng.choice(ids))
        elif what == "one way":
            nodes.cut.add((rng.choice(ids), rng.choice(ids)))
        elif what in ("slow", "fast"):
            nodes.delay = 0.05 if what == "slow" else 0.001
        elif what == "kill" and self.dead is None:
            self.dead = rng.choice(ids)
            nodes.kill(self.dead)
            for client in self.clients:
                if client.node == self.dead:
                    client.end()
        elif what == "start":
            self.start()
        elif what == "heal" and self.dead is None:
            nodes.heal()
        for client in self.clients:
            client.send(rng.randrange(1, 4))
        nodes.run(rng.choice([0.003, 0.05, 0.4, 1.5]))
        for client in self.clients:
            client.look()

    def start(self) -> None:
        """Restart the killed node, if there is one, and connect a new client to it."""
        if self.dead is None:
            return
        me, self.dead = self.dead, None
        self.nodes.cut.clear()
        self.nodes.restart(me)
        until_current(self.nodes, me)
        self.clients.append(Counting(self.nodes, me, f"m{len(self.clients)}"))

    def settle(self) -> None:
        """Repair all faults, and run until every request has a response."""
        self.start()
        self.nodes.delay = 0.001
        for _ in range(12):
            self.nodes.heal()
            self.nodes.run(1.0)
            for client in self.clients:
                client.look()


@pytest.mark.parametrize("majority", [False, True])
@pytest.mark.parametrize("seed", seeds(8))
def test_no_increment_is_applied_twice_under_random_faults(seed: int, majority: bool) -> None:
    faulty = Faulty(seed, majority)
    for _ in range(50):
        faulty.step()
    faulty.settle()
    contents = state(faulty.nodes.nodes[1])
    assert contents == state(faulty.nodes.nodes[2]) == state(faulty.nodes.nodes[3])
    assert sum(client.done for client in faulty.clients) > 10
    for client in faulty.clients:
        assert client.under_way == 0
        value, _ = contents[b"d"].get(client.name.encode(), (b"0", 0))
        assert int(value or b"0") <= client.done + client.unknown
        if majority:
            # Only the majority concern guarantees that acknowledged writes survive a failover.
            assert int(value or b"0") >= client.done


@pytest.mark.parametrize("is_sent", [False, True], ids=["queued", "sent to the old primary"])
def test_a_renewal_of_a_closed_connection_does_not_take_a_key_from_the_next_one(
    three: MemorySet, is_sent: bool
) -> None:
    three.nodes[3].node.core.presence._address = b"node-3:3014"
    old = three.nodes[3].page("d", "t", session="s" * 32)
    old.call("set", key="here", value=1, ephemeral=True)
    three.run(0.1)
    forwarder(three, 3)._wait = 60.0
    three.isolate(3)
    three.run(0.0 if is_sent else 3.0)
    assert old.call("set", key="here", value=1, ephemeral=True, renew=True) is None
    old.close()
    new = three.nodes[1].page("d", "t", session="s" * 32)
    assert "version" in new.call("set", key="here", value=1, ephemeral=True, renew=True)
    three.run(3.0)
    until_current(three, 3)
    three.run(1.0)
    assert forwarder(three, 3).pending == 0
    owners = three.nodes[1].node.core.catalogue.by_name[b"d"].lifetimes.by_owner
    assert list(owners) == [new.protocol.session.identity.owner]


def test_a_client_must_reconnect_when_a_late_renewal_has_taken_its_key(three: MemorySet) -> None:
    three.nodes[3].node.core.presence._address = b"node-3:3014"
    old = three.nodes[3].page("d", "t", session="s" * 32)
    new = three.nodes[1].page("d", "t", session="s" * 32)
    old.call("set", key="here", value=1, ephemeral=True)
    three.run(0.1)
    # The new connection must stay open (opcode 8 is a close frame). It has not renewed the key yet,
    # so the write of the old connection took nothing from it.
    assert "<opcode 8>" not in new.received()
    old.close()
    new.call("set", key="here", value=1, ephemeral=True, renew=True)
    three.run(0.1)
    assert "<opcode 8>" not in new.received()

    late = three.nodes[3].page("d", "t", session="s" * 32)
    late.call("set", key="here", value=1, ephemeral=True, renew=True)
    three.run(0.1)
    assert any(b"another connection" in payload for _, payload in new.received_frames())


def test_another_key_under_the_same_session_name_closes_no_connection(three: MemorySet) -> None:
    three.nodes[3].node.core.presence._address = b"node-3:3014"
    worker = three.nodes[1].page("d", "t", session="worker-1")
    worker.call("set", key="lock", value=1, ephemeral=True)
    stranger = three.nodes[3].page("d", "t", session="worker-1")
    stranger.call("set", key="other", value=1, ephemeral=True)
    three.run(0.1)
    assert "<opcode 8>" not in worker.received()
