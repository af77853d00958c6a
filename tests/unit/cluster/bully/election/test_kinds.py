"""Election algorithms are selected by name, and each one passes the conformance tests."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import LoopingCall
from zope.interface import implementer

import twisted.plugins
from nuntwist.base.log_entry import Epoch, Position
from nuntwist.cluster.bully.election.kinds import BULLY, FIXED, BullyElection, find_election
from nuntwist.config import make_config
from nuntwist.errors import CommandError, ConfigError, StartError
from nuntwist.interfaces import IElection, IElectionKind
from nuntwist.testing.conformance.election import ElectionConformance, Room
from tests.support.cases import seeds
from tests.support.memory_sets.memory_set import MemorySet


class TestBully(ElectionConformance):
    seeds = seeds(4)

    def make_kind(self) -> Any:
        return BULLY


class TestFixed(ElectionConformance):
    seeds = seeds(4)
    named = 2
    leaders = frozenset((2,))

    @pytest.fixture
    def room(self) -> Room:
        return Room(self.make_kind(), 1, 1)

    def make_kind(self) -> Any:
        return FIXED


# -- a custom election, in which a coordinator grants a lease --------------------------------------


@implementer(IElectionKind)
class Coordinator:
    """A minimal stand-in for etcd, which stores one lease and the log positions of the candidates.

    :ivar number: the epoch number of the last lease.
    :ivar holder: the node that holds the lease.
    :ivar until: the time at which the lease expires.
    :ivar ends: the last log position of each node that waits for the next lease.
    """

    name = "leased"

    def __init__(self) -> None:
        self.number, self.holder, self.until = 0, 0, 0.0
        self.ends: dict[int, Position] = {}

    def make(self, voter: Any) -> Any:
        return Leased(voter, self)


@implementer(IElection)
class Leased:
    """An election in which the holder of the lease is the primary.

    The next lease goes to the node with the newest log, once a majority has no primary.
    """

    eligible = True

    def __init__(self, voter: Any, coordinator: Coordinator) -> None:
        self.number, self.primary = 0, None
        self.voter, self.coordinator = voter, coordinator
        self.loop = LoopingCall(self.look)
        self.loop.clock = voter.peers.clock

    def start(self) -> None:
        self.loop.start(0.1)

    def stop(self) -> None:
        self.loop.stop()

    def look(self) -> None:
        voter, lease, now = self.voter, self.coordinator, self.voter.peers.clock.seconds()
        if lease.holder == voter.peers.me and self.primary == voter.peers.me and now < lease.until:
            lease.until = now + 1.0
        elif now >= lease.until and voter.peers.me in voter.peers.members:
            self.report(self.number, None)
            lease.ends[voter.peers.me] = voter.last
            enough = (
                len(lease.ends.keys() & set(voter.peers.members)) > len(voter.peers.members) // 2
            )
            if enough and voter.last == max(lease.ends.values()):
                number = max(lease.number, voter.epoch.number) + 1
                if voter.save_epoch(Epoch(number, voter.peers.me)):
                    lease.number, lease.holder, lease.until = number, voter.peers.me, now + 1.0
                    lease.ends.clear()
        if now < lease.until:
            self.report(lease.number, lease.holder)

    def report(self, number: int, primary: int | None) -> None:
        if (number, primary) != (self.number, self.primary):
            self.number, self.primary = number, primary
            self.voter.updated()

    def step_down(self, successor: int = 0) -> None:
        if self.primary == self.voter.peers.me:
            self.coordinator.until = 0.0

    def confirm(self) -> Deferred[None]:
        is_primary = self.coordinator.holder == self.voter.peers.me
        return succeed(None) if is_primary else fail(CommandError(b"no primary"))


def test_a_replica_set_fails_over_with_an_election_based_on_leases(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    coordinator = Coordinator()
    monkeypatch.setattr("nuntwist.server.replicas.find_election", lambda name: coordinator)
    nodes = MemorySet()
    nodes.run(5.0)
    (old,) = [me for me in nodes.ids if nodes.members[me].primary.leads]
    client = nodes.nodes[old].admin("create-db d t", "use-db d t", "read-concern linearizable")
    assert client.ask("set k 1") == "ok \n"
    nodes.run(0.2)
    assert client.ask("get k") == "value 1\nok \n"
    nodes.kill(old)
    nodes.run(5.0)
    (new,) = [me for me in nodes.ids if nodes.members[me].primary.leads and me != old]
    assert nodes.nodes[new].node.catalogue.by_name[b"d"].value(b"k") == b"1"
    nodes.restart(old)
    nodes.run(5.0)
    assert nodes.nodes[old].oplog.last == nodes.nodes[new].oplog.last


# -- selecting an election by name -----------------------------------------------------------------

PLUGIN = """
from twisted.plugin import IPlugin
from zope.interface import implementer
from nuntwist.cluster.bully.election.kinds import BullyElection
from nuntwist.interfaces import IElectionKind

@implementer(IPlugin, IElectionKind)
class Patient:
    name = "patient"

    def make(self, member):
        return BullyElection(member, lambda address: True)

patient = Patient()
"""


@pytest.fixture
def plugin(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Install two plugins, one of which fails to import."""
    (tmp_path / "patient_plugin.py").write_text(PLUGIN)
    (tmp_path / "broken_plugin.py").write_text("import nothing_that_there_is\n")
    monkeypatch.setattr(twisted.plugins, "__path__", [*twisted.plugins.__path__, str(tmp_path)])


@pytest.mark.usefixtures("plugin")
def test_an_election_of_a_plugin_is_found_by_its_name() -> None:
    assert isinstance(Room(find_election("patient"), 3).nodes[1].election, BullyElection)
    assert find_election("bully") is BULLY
    assert find_election("fixed") is FIXED


@pytest.mark.usefixtures("plugin")
def test_an_unknown_election_name_stops_the_start_and_lists_the_known_names() -> None:
    with pytest.raises(StartError, match=r"There is no election 'dice', .*: bully, fixed, patient"):
        find_election("dice")


def test_the_address_of_a_node_makes_it_the_only_candidate() -> None:
    assert make_config({}, {}).fixed_primary == ""
    assert make_config({}, {"NUN_ELECTION": "a:1"}).fixed_primary == "a:1"
    assert make_config({}, {"NUN_ELECTION": "My-Own"}).election == "my-own"


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("fixed", "NUN_ELECTION is 'fixed': name the node that is to be primary, as host:port."),
        ("a:0", "NUN_ELECTION is 'a:0': port 0 cannot be connected to."),
        ("a b", "NUN_ELECTION is 'a b': it must be bully, the host:port of the only node"),
    ],
)
def test_an_invalid_election_setting_is_refused(text: str, sentence: str) -> None:
    with pytest.raises(ConfigError) as caught:
        make_config({}, {"NUN_ELECTION": text})
    assert str(caught.value).startswith(sentence)


# -- in a replica set ------------------------------------------------------------------------------


def test_the_named_node_is_the_primary_and_the_others_join_it() -> None:
    nodes = MemorySet(fixed=2)
    nodes.run(5.0)
    assert (nodes.primary(), nodes.secondaries()) == (2, [1, 3])
    nodes.kill(2)
    nodes.run(10.0)
    assert not any(
        nodes.members[me].voter.election.machine.serves(nodes.clock.seconds()) for me in (1, 3)
    )
    nodes.restart(2)
    nodes.run(5.0)
    assert (nodes.primary(), nodes.secondaries()) == (2, [1, 3])


def test_a_former_lone_primary_joins_the_node_that_is_named_as_fixed_primary() -> None:
    """Node 1 ran alone and accepted writes before the operator named node 2 as the primary."""
    nodes = MemorySet(2)
    nodes.isolate(1)
    nodes.run(3.0)
    assert nodes.nodes[1].node.info.role == nodes.nodes[2].node.info.role == "Primary"
    nodes.nodes[1].admin("create-db d t", "use-db d t", "set k 1")
    # Node 2 needs data too, because a node with data does not join an empty replica set.
    nodes.nodes[2].admin("create-db e t")
    nodes.fixed = "node-2:3014"
    for me in nodes.ids:
        nodes.kill(me)
    nodes.cut.clear()
    for me in nodes.ids:
        nodes.restart(me)
    nodes.run(5.0)
    assert (nodes.primary(), nodes.secondaries()) == (2, [1])
    assert sorted(nodes.members[1].peers.members) == [1, 2]


def test_an_isolated_node_waits_for_the_fixed_primary_and_creates_no_replica_set() -> None:
    nodes = MemorySet(2, fixed=2)
    nodes.isolate(1)
    nodes.run(10.0)
    assert nodes.members[1].peers.set_id == 0
    assert nodes.primary() == 2
    nodes.heal()
    nodes.run(5.0)
    assert (nodes.primary(), nodes.secondaries()) == (2, [1])


def test_each_transition_is_recorded_with_its_cause_epoch_and_ranks() -> None:
    nodes = MemorySet(3)
    nodes.run(3.0)
    nodes.kill(1)
    nodes.run(5.0)
    lines = [line for member in nodes.members.values() for line in member.voter.transitions]
    mine = re.compile(
        r"[\d.]+ \w+ -> \w+, as [a-z ,-]+; epoch \d+, log ends at \d+:\d+, runs since [\d.]+"
        r"(, node-\d:3014 log ends at \d+:\d+, runs since [\d.]+)?"
    )
    assert [line for line in lines if not mine.fullmatch(line)] == []
    assert any(line.count("log ends at") == 2 for line in lines)
