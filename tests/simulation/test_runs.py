"""Tests of the simulator itself: its processes, network, runs, invariants and command line."""

import random
import shlex
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from twisted.internet.error import ConnectionLost, ConnectionRefusedError, TimeoutError
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.base.log_entry import SET, Epoch, LogEntry
from nuntwist.config import NodeConfig
from nuntwist.errors import LogFailed
from nuntwist.interfaces import Received
from nuntwist.model.catalogue import Catalogue
from nuntwist.testing import HeapClock
from nuntwist.testing.clock import Process
from tests.simulation.__main__ import PROGRAM, main
from tests.simulation.acknowledged_writes import AcknowledgedWrites, Violation
from tests.simulation.adversary import FAULTS, Adversary
from tests.simulation.invariants import WatchOrder
from tests.simulation.linearizability.history import from_lines
from tests.simulation.linearizability.search import Verdict, check
from tests.simulation.network import CONNECT_SECONDS, Network, SimulatedEndpoint
from tests.simulation.plan import ENGINE_MIX, MIX, PLANS, USUAL_FAULTS, Plan, plan_of
from tests.simulation.run import Run, simulate

pytestmark = pytest.mark.many_cases

SHORT = Plan(seconds=5.0)


# -- processes -------------------------------------------------------------------------------------


def test_a_paused_process_handles_its_events_in_order_when_it_resumes() -> None:
    clock = HeapClock()
    process, happened = Process(clock), list[str]()
    process.callLater(1.0, happened.append, "timer")
    process.pause()
    clock.advance(0.5)
    process.run(lambda: happened.append("bytes"))
    clock.advance(1.0)
    assert happened == []
    process.resume()
    assert happened == ["bytes", "timer"]
    assert process.getDelayedCalls() == []


def test_an_overdue_timer_of_a_paused_process_can_still_be_cancelled_or_moved() -> None:
    clock = HeapClock()
    process, happened = Process(clock), list[str]()
    first = process.callLater(1.0, happened.append, "cancelled")
    second = process.callLater(1.0, happened.append, "moved")
    process.pause()
    process.run(first.cancel)
    process.run(lambda: second.reset(5.0))
    clock.advance(2.0)
    assert first.active()
    process.resume()
    assert not first.active()
    assert happened == []
    clock.advance(5.0)
    assert happened == ["moved"]


def test_a_process_that_has_ended_runs_no_timers_or_events() -> None:
    clock = HeapClock()
    after = list[int]()
    process = Process(clock, lambda: after.append(1))
    process.callLater(1.0, after.append, 2)
    process.run(lambda: None)
    process.end()
    process.run(lambda: after.append(3))
    clock.advance(2.0)
    assert (after, process.getDelayedCalls()) == ([1], [])


# -- the network -----------------------------------------------------------------------------------


class Result(Protocol):
    """A protocol that records the bytes that it receives, and the loss of its connection."""

    def __init__(self) -> None:
        self.data = b""
        self.lost: Failure | None = None

    def dataReceived(self, data: bytes) -> None:
        self.data += data

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.lost = reason


class Net:
    """A simulated network with a client process (host 1) and a listening server process (host
    2)."""

    def __init__(self) -> None:
        self.clock = HeapClock()
        self.lines = list[str]()
        self.network = Network(self.clock, random.Random(1), self.lines.append)
        self.one, self.two = Process(self.clock), Process(self.clock)
        self.server, self.client = Result(), Result()
        self.failed = list[Failure]()
        self.network.listen("two", 2, self.two, lambda: self.server)

    def connect(self, address: str = "two") -> None:
        factory = Factory()
        factory.buildProtocol = lambda addr: self.client  # type: ignore[method-assign]  # one
        way = SimulatedEndpoint(self.network, 1, self.one, address)
        way.connect(factory).addErrback(self.failed.append)
        self.clock.advance(0.1)


@pytest.fixture
def net() -> Net:
    return Net()


def test_bytes_arrive_in_order(net: Net) -> None:
    net.connect()
    for number in range(50):
        net.client.transport.write(b"%d " % number)
        net.clock.advance(0.0005)
    net.server.transport.write(b"back")
    net.clock.advance(0.1)
    assert net.server.data == b"".join(b"%d " % number for number in range(50))
    assert net.client.data == b"back"


def test_data_sent_during_a_cut_arrives_after_the_cut(net: Net) -> None:
    net.connect()
    net.network.cut.add((1, 2))
    net.client.transport.write(b"there ")
    net.server.transport.write(b"back")
    net.clock.advance(5.0)
    assert (net.server.data, net.client.data) == (b"", b"back")
    net.client.transport.write(b"again")
    net.network.restore_ways({(1, 2)})
    net.clock.advance(1.0)
    assert net.server.data == b"there again"


def test_a_close_during_a_cut_is_noticed_only_after_the_cut(net: Net) -> None:
    net.connect()
    net.network.cut.add((1, 2))
    net.client.transport.abortConnection()
    net.clock.advance(5.0)
    assert net.client.lost is not None
    assert net.server.lost is None
    net.network.heal()
    net.clock.advance(1.0)
    assert net.server.lost is not None


def test_sending_to_a_process_that_has_ended_loses_the_connection(net: Net) -> None:
    net.connect()
    net.network.cut.add((2, 1))
    net.network.close_connections(2)
    net.clock.advance(1.0)
    assert net.client.lost is None
    net.network.cut.clear()
    net.client.transport.write(b"x")
    net.clock.advance(1.0)
    assert net.client.lost is not None
    assert net.server.data == b""


def test_a_dropped_connection_is_lost_at_both_ends(net: Net) -> None:
    net.connect()
    assert net.network.drop(1, 2) == 1
    for side in (net.client, net.server):
        assert side.lost is not None
        assert side.lost.check(ConnectionLost)
    assert net.network.drop(1, 2) == 0


def test_connecting_is_refused_without_a_listener_and_times_out_during_a_cut(net: Net) -> None:
    net.connect("three")
    assert net.failed[0].check(ConnectionRefusedError)
    net.network.cut.add((2, 1))
    net.connect()
    net.clock.advance(CONNECT_SECONDS)
    assert net.failed[1].check(TimeoutError)


def test_input_is_buffered_while_the_receiver_is_paused(net: Net) -> None:
    net.connect()
    net.server.transport.pauseProducing()
    net.client.transport.write(b"x")
    net.clock.advance(1.0)
    assert net.server.data == b""
    net.server.transport.resumeProducing()
    net.clock.advance(0.0)
    assert net.server.data == b"x"


# -- runs ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("plan", PLANS)
def test_one_seed_of_each_plan_passes(plan: str) -> None:
    """This is only a smoke test. ``test_planted.py`` runs further seeds, and ``make simulate`` runs
    many more."""
    # Plans with a crowd of clients use seed 2. With seed 1, their replica set has no majority for
    # most of the run, so too few operations succeed.
    seed = 2 if PLANS[plan].crowd else 1
    outcome = simulate(seed, replace(PLANS[plan], seconds=4.0, crowd=PLANS[plan].crowd // 50))
    assert outcome.failure is None
    assert outcome.operations > 40


@pytest.mark.parametrize("plan", ["usual", "copies", "starts", "disk", "engine"])
def test_the_same_seed_produces_the_same_trace_and_history(plan: str) -> None:
    short = replace(PLANS[plan], seconds=2.0)
    first, second = simulate(3, short, traced=True), simulate(3, short, traced=True)
    assert first.trace == second.trace
    assert first.history is not None
    assert second.history is not None
    assert first.history.to_lines() == second.history.to_lines()
    assert any("FAULT" in line for line in first.trace)
    assert simulate(4, short, traced=True).trace != first.trace


def test_the_mixes_include_every_plan_without_a_crowd() -> None:
    # A plan with a crowd of 1,000 clients takes a minute for each seed, so it is left out of the
    # default rotation and runs only with ``--plan``.
    assert {plan_of(seed) for seed in range(len(MIX))} == {
        name for name, plan in PLANS.items() if not plan.crowd and not plan.has_engine
    }
    assert {plan_of(seed, has_engine=True) for seed in range(len(ENGINE_MIX))} == {
        name for name, plan in PLANS.items() if plan.has_engine
    }
    for plan in PLANS.values():
        assert {*plan.faults, *plan.start_faults} <= set(FAULTS)


@pytest.mark.parametrize(("fault", "members"), [("join", 5), ("leave", 3), ("replace", 4)])
def test_members_join_leave_and_are_replaced(fault: str, members: int) -> None:
    run = Run(1, Plan(nodes=4, spare=1, faults=(fault,), in_turn=True, seconds=2.0))
    assert run.run().failure is None
    assert len(run.cluster.living) == members
    assert bool(run.cluster.former) == (fault == "replace")


def test_no_disk_is_destroyed_while_another_member_has_lost_its_data() -> None:
    run = Run(1, SHORT)
    run._start_nodes()
    run.clock.advance(1.0)
    run.cluster.nodes[2].crash()
    run.cluster.nodes[2].member.voter.identity.save(incomplete=True)
    next(Adversary(run.cluster, random.Random(1), ()).do_replace(), None)
    assert not run.cluster.former


def test_a_join_is_incomplete_while_the_new_node_forms_its_own_replica_set() -> None:
    config = NodeConfig(write_concern="majority", election_quorum="auto")
    run = Run(1, Plan(spare=1, config=config))
    run._start_nodes()
    run.cluster.invariants.promises.set_id = run.cluster.nodes[0].set_id
    for node in run.cluster.nodes:
        node.crash()
    steps = Adversary(run.cluster, random.Random(1), ()).do_join()
    for _ in range(10):
        run.clock.advance(next(steps))
    assert run.cluster.members() == run.cluster.nodes[3:]


def test_a_plan_with_start_faults_starts_the_nodes_in_random_order() -> None:
    plan = replace(PLANS["starts"], seconds=0.5)
    traces = [simulate(seed, plan, traced=True).trace for seed in (1, 2, 3)]
    orders = {tuple(line[-7:] for line in trace if " start " in line)[:3] for trace in traces}
    assert len(orders) > 1
    assert any("FAULT" in line for line in traces[0])


def test_an_exception_is_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    def fails(self: Run) -> None:
        raise ZeroDivisionError("x")

    monkeypatch.setattr(Run, "_read_all", fails)
    failure = simulate(1, replace(SHORT, seconds=0.5)).failure
    assert failure is not None
    assert "ZeroDivisionError: x, raised in fails, " in failure


def test_an_error_that_is_only_logged_is_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    def logs(self: Run) -> None:
        Logger().failure("it is logged", Failure(ZeroDivisionError("x")))

    monkeypatch.setattr(Run, "_read_all", logs)
    failure = simulate(1, replace(SHORT, seconds=0.5)).failure
    assert failure is not None
    assert "an unhandled error" in failure


def test_an_error_after_a_real_process_would_have_exited_is_no_failure(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def logs(self: Run) -> None:
        Logger().failure("it is logged", Failure(LogFailed("Input/output error")))

    monkeypatch.setattr(Run, "_read_all", logs)
    assert simulate(1, replace(SHORT, seconds=0.5)).failure is None


def test_states_are_compared_in_every_run() -> None:
    outcome = simulate(1, replace(SHORT, faults=()))
    assert outcome.failure is None
    assert outcome.compared > 100


def test_a_false_report_of_differing_states_is_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    def wrong(catalogue: Catalogue, index: int) -> Iterator[int]:
        yield id(catalogue)

    monkeypatch.setattr("nuntwist.cluster.bully.replication.state_check.checksum_steps", wrong)
    outcome = simulate(1, SHORT)
    assert outcome.failure is not None
    assert "a false alarm" in outcome.failure


def test_without_faults_every_operation_gets_a_response() -> None:
    outcome = simulate(1, replace(SHORT, faults=()))
    assert outcome.failure is None
    assert outcome.history is not None
    # Only a client's last operation may lack a response, because the client was stopped.
    last = {operation.client: operation for operation in outcome.history.operations}
    for operation in outcome.history.operations:
        assert operation.response is not None or operation is last[operation.client]


def test_an_unknown_fault_name_is_an_error() -> None:
    with pytest.raises(ValueError, match="no faults: flood"):
        simulate(1, replace(SHORT, faults=("flood",)))
    with pytest.raises(SystemExit):
        main(["--faults", "flood"])
    assert set(USUAL_FAULTS) < set(FAULTS)


# -- invariants ------------------------------------------------------------------------------------


def test_a_watcher_may_get_one_older_version_after_each_rollback() -> None:
    cuts = [0]
    order = WatchOrder("somebody", lambda: cuts[0])
    order.take("changed-version k 2 a")
    cuts[0] = 1
    order.take("changed-version k 3 b")
    order.take("changed-version k 1 c")
    with pytest.raises(Violation, match="somebody was sent k"):
        order.take("changed-version k 0 d")


def logged(promises: AcknowledgedWrites, index: int, value: bytes, before: bytes) -> bytes:
    """Record a write in a log whose hash is ``before``, and return the log's new hash."""
    op = LogEntry(value, 0, index, 0, SET, 1, b"k")
    hashed = before + b"%d" % index + value
    promises.logged(Received(Epoch(1, 1), [op], b""), hashed, before)
    return hashed


def test_a_new_primary_that_lacks_a_majority_acknowledged_write_is_a_violation() -> None:
    promises = AcknowledgedWrites()
    first = logged(promises, 1, b"a", b"")
    second, other = logged(promises, 2, b"b", first), logged(promises, 2, b"c", first)
    promises.set_id = 9
    promises.check_primary(1, 9, 5, first)
    promises.answered_write(b"a", majority=True)
    promises.answered_write(b"b", majority=True)
    # Epoch 5 began before these writes were acknowledged, so its primary may lack them.
    promises.check_primary(3, 9, 5, other)
    # The epochs of another replica set are unrelated, so its primary is not checked.
    promises.check_primary(3, 8, 7, other)
    promises.check_primary(2, 9, 6, second)
    with pytest.raises(Violation, match="primary of epoch 7, lacks the write of b'b'"):
        promises.check_primary(3, 9, 7, other)


def test_an_acknowledged_write_that_is_in_no_log_is_a_violation() -> None:
    promises = AcknowledgedWrites()
    with pytest.raises(Violation, match="in no log"):
        promises.answered_write(b"a", majority=False)


def test_an_acknowledged_write_that_was_rolled_back_is_reported_as_lost() -> None:
    promises = AcknowledgedWrites()
    first = logged(promises, 1, b"a", b"")
    logged(promises, 2, b"b", first)
    other = logged(promises, 2, b"c", first)
    for value in (b"a", b"b", b"c"):
        promises.answered_write(value, majority=False)
    assert promises.lost(other) == [b"b"]


@pytest.mark.parametrize("later", ["k 1 b", "k 2 other", "k 2"])
def test_an_older_version_after_a_newer_one_is_a_violation(later: str) -> None:
    order = WatchOrder("somebody")
    order.take("changed k x")
    order.take("changed-version k 1 b")
    order.take("changed-version l 0 c")
    order.take("changed-version k 2 d")
    order.take("changed-version k 2 d")
    with pytest.raises(Violation, match="somebody was sent k"):
        order.take(f"changed-version {later} ")
    assert order.seen == 5


# -- the command line ------------------------------------------------------------------------------


def test_seeds_are_run_from_the_command_line(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--seeds", "2", "--start", "5", "--seconds", "0.5", "--jobs", "1"]) == 0
    *plans, total = capsys.readouterr().out.splitlines()
    assert total.startswith("2 seeds, 0 failed, ")
    assert plans == [f"  {plan}: 1 seeds, 0 failed" for plan in sorted((plan_of(5), plan_of(6)))]


def test_the_program_reports_the_same_totals_with_one_process_and_with_two(
    capsys: pytest.CaptureFixture[str],
) -> None:
    options = ["--seeds", "3", "--seconds", "0.5"]
    assert main([*options, "--jobs", "1"]) == 0
    words = [sys.executable, "-m", "tests.simulation", *options, "--jobs", "2"]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.split(" operations")[0] == capsys.readouterr().out.split(" operations")[0]


def test_a_failing_seed_is_printed_with_the_command_that_replays_it(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def never(self: object, nodes: object, now: object) -> str:
        return "never"

    monkeypatch.setattr("tests.simulation.invariants.Invariants.unlike", never)
    words = ["--seconds", "4", "--share", "0.5", "--faults", "crash"]
    assert main(["--seeds", "1", "--start", "6", *words]) == 1
    output = capsys.readouterr().out.splitlines()
    assert output[0].startswith(f"seed 6 of plan {plan_of(6)} FAILED: at ")
    assert output[-1].startswith("1 seeds, 1 failed")
    again = output[1].strip().removeprefix(f"again: {PROGRAM} ")
    asked = "--seconds 4.0 --share 0.5 --faults crash"
    assert again == f"--seed 6 --plan {plan_of(6)} {asked} --trace"
    file = tmp_path / "history"
    assert main([*shlex.split(again), "--history", str(file)]) == 1
    lines = capsys.readouterr().out.splitlines()
    assert lines[-2:] == output[:2]
    assert any(line.endswith("HEAL") for line in lines)
    assert check(from_lines(file.read_text())).verdict is Verdict.LINEARIZABLE


def test_a_single_seed_that_passes_prints_its_summary(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--seed", "6", "--plan", "primary", "--seconds", "0.5", "--nodes", "2"]) == 0
    assert capsys.readouterr().out.startswith("seed 6 of plan primary: ")
