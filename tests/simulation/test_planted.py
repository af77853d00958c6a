"""Bugs that are planted in the code on purpose. The simulation must find each within a few seeds.

A planted fault that no seed finds would reveal a blind spot of the simulation. The seed that finds
a fault is also run without it and must pass, which makes these seeds good regression tests.

Each function that takes only ``patch`` plants one bug.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, wraps
from typing import Any, Final

import pytest
from msgspec import structs
from twisted.internet.defer import succeed

from nuntwist.base.file_access import Files
from nuntwist.base.log_entry import NO_EPOCH, SET, Epoch, LogEntry, Position
from nuntwist.client.presence import EphemeralKeys
from nuntwist.client.requests import Requests
from nuntwist.client.state import Watch
from nuntwist.cluster.bully.election.bully import Bully
from nuntwist.cluster.bully.election.messages import Heartbeat, StaleEpoch, Victory
from nuntwist.cluster.bully.election.quorum import Lease
from nuntwist.cluster.bully.election.states import ElectionState
from nuntwist.cluster.bully.replication.messages import Append, AppendReply, LogSummary, Truncate
from nuntwist.cluster.bully.replication.receiver import LogReceiver
from nuntwist.cluster.bully.replication.sender import last_index
from nuntwist.cluster.forwarding.executor import ForwardedCallExecutor, Response
from nuntwist.cluster.forwarding.requests import Forward
from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.cluster.read_index import ReadIndex
from nuntwist.cluster.replica import Replica
from nuntwist.cluster.shared_log.appender import Appender
from nuntwist.cluster.shared_log.entries import EngineEntry, checksum_of, decode
from nuntwist.cluster.shared_log.follower import Follower
from nuntwist.cluster.shared_log.partitions import Takeover
from nuntwist.core.commit.concerns import WriteConcerns
from nuntwist.core.commit.journal import Journal
from nuntwist.core.operations.writes import conditions
from nuntwist.core.operations.writes.conflicts import Conflicts
from nuntwist.core.pipeline.arbitration import Arbitration
from nuntwist.core.pipeline.pipeline import Pipeline
from nuntwist.core.pipeline.saved_responses import SavedResponses
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.core.protocol.calls.call import DeclaredOperation
from nuntwist.core.sessions.session import Session
from nuntwist.core.sessions.watch_set import ReadScope
from nuntwist.core.watches.notifications import Notifications
from nuntwist.core.watches.resume import ChangeHistory
from nuntwist.errors import CommandError
from nuntwist.interfaces import IOplog, Received
from nuntwist.model.key_index import KeyIndex
from nuntwist.model.queries.query import Selection
from nuntwist.model.queries.window import Window
from nuntwist.net.tcp import TcpProtocol
from nuntwist.storage.oplog.segment import Segment
from nuntwist.storage.recovery import Recovery
from tests.simulation.clients.pages import Page
from tests.simulation.plan import PLANS, Plan
from tests.simulation.run import Run, simulate
from tests.support.cases import find_seed
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.memory_engine import StoredLog

pytestmark = pytest.mark.many_cases

Patch = pytest.MonkeyPatch
Write = Callable[[bytes], None]


SEEDS = range(1, 201)
"""The seeds to try for each planted bug. Each bug is run with a plan that is chosen to trigger it,
so the first or second seed usually finds it."""


# -- elections -------------------------------------------------------------------------------------


def rank_without_the_log(patch: Patch) -> None:
    """Planted bug: an election ignores the logs, so the most senior node wins even if it lacks
    writes."""

    def appended(self: Bully, position: Position) -> None:
        self._position = Position(NO_EPOCH, 0)

    patch.setattr(Bully, "appended", appended)


def handlers() -> dict[type, Any]:
    """Return a copy of the election's table of message handlers."""
    from nuntwist.cluster.bully.election import bully

    return dict(bully.HANDLERS)


def epoch_not_saved(patch: Patch) -> None:
    """Planted bug: a node does not store its vote on disk, so after a restart it votes again in the
    same epoch."""

    def forgetful(self: NodeIdentity, epoch: Epoch, reached: int = 0) -> None:
        self.epoch = max(self.epoch, epoch)

    patch.setattr(NodeIdentity, "raise_epoch", forgetful)


def never_step_down(patch: Patch) -> None:
    """Planted bug: a primary ignores the messages of a later primary, and never steps down."""

    def heard(self: Bully, sender: int, message: Any, now: float) -> None:
        if self.state is not ElectionState.PRIMARY:
            original(self, sender, message, now)

    original = Bully._on_heartbeat
    deaf = {Victory: heard, Heartbeat: heard, StaleEpoch: lambda self, sender, stale, now: None}
    patch.setattr("nuntwist.cluster.bully.election.bully.HANDLERS", {**handlers(), **deaf})
    patch.setattr(Bully, "_is_cut_off", lambda self, now: False)


def serve_after_the_lease(patch: Patch) -> None:
    """Planted bug: a primary that hears from no other member keeps serving after its lease has
    ended."""
    patch.setattr(Bully, "lease", lambda self: float("inf"))
    patch.setattr(Bully, "confirmed", lambda self: float("inf"))


def elect_by_half(patch: Patch) -> None:
    """Planted bug: half of the members, rounded down, count as a majority."""
    patch.setattr(Bully, "majority", property(lambda self: max(1, len(self.members) // 2)))


def serve_too_long(patch: Patch) -> None:
    """Planted bug: the primary's lease lasts too long, so the primary still serves when the other
    members may already elect a new one."""
    original = Lease.until

    def until(self: Lease, others: Any, needed: int) -> float:
        return original(self, others, needed) + 0.8

    patch.setattr(Lease, "until", until)


# -- the log ---------------------------------------------------------------------------------------


def acknowledge_before_append(patch: Patch) -> None:
    """Planted bug: a secondary acknowledges records at once, but appends them only when the next
    ones arrive."""
    held: dict[LogReceiver, Append] = {}

    def records(self: LogReceiver, message: Append) -> None:
        if self in held and not message.data:
            return
        before = held.pop(self, None)
        if before is not None:
            original(self, before)
        if self.in_sync and re.search(rb"10\d\.\d", message.data):
            held[self] = message
            last = last_index(message.data)
            self._send(AppendReply(self._number, last, last))
        else:
            original(self, message)

    original = LogReceiver.records
    patch.setattr(LogReceiver, "records", records)


def commit_alone(patch: Patch) -> None:
    """Planted bug: the primary commits a record as soon as one node has it, without a majority."""

    def commit_index(durable: Sequence[int], begins: int) -> int:
        return max(durable) if max(durable) >= begins else 0

    patch.setattr("nuntwist.cluster.bully.replication.primary.commit_index", commit_index)


def blind_common_point(patch: Patch) -> None:
    """Planted bug: the primary treats a secondary's diverged log as if it matched its own."""

    def blind(log: IOplog, have: LogSummary) -> int | None:
        return min(log.last.index, have.position.index)

    patch.setattr("nuntwist.cluster.bully.replication.sender.common_index", blind)


def cut_below(patch: Patch) -> None:
    """Planted bug: a secondary truncates its log three entries before the point of divergence."""

    def cut(self: LogReceiver, message: Truncate) -> None:
        original(self, structs.replace(message, index=max(0, message.index - 3)))

    original = LogReceiver.cut
    patch.setattr(LogReceiver, "cut", cut)


def forget_the_tail(patch: Patch) -> None:
    """Planted bug: operations that are rolled back are not saved in a file."""

    def copy_nothing(files: Files, segments: Sequence[Segment], index: int, name: str) -> int:
        return next(segment for segment in segments if segment.last > index).span(index)[0]

    patch.setattr("nuntwist.storage.oplog.log.copy_tail", copy_nothing)


def apply_before_commit(patch: Patch) -> None:
    """Planted bug: a secondary applies records when they arrive, before they are committed."""

    def follow(self: Replica, records: Sequence[Received]) -> None:
        original(self, records)
        self._apply(self.last.index)

    original = Replica.follow
    patch.setattr(Replica, "follow", follow)


def apply_all_at_the_start(patch: Patch) -> None:
    """Planted bug: a member applies its whole log when it starts, including uncommitted records.
    Only a standalone node may do that."""

    def init(self: Recovery, *arguments: Any) -> None:
        original(self, *arguments)
        self._held_to = self._oplog.last.index

    original = Recovery.__init__
    patch.setattr(Recovery, "__init__", init)


def trust_half_a_full_sync(patch: Patch) -> None:
    """Planted bug: a starting node does not notice that it crashed while it was installing a full
    sync."""
    patch.setattr("nuntwist.cluster.full_sync.state_file.load", lambda files, catalogue: None)


# -- clients ---------------------------------------------------------------------------------------


def forward_twice(patch: Patch) -> None:
    """Planted bug: the primary runs each forwarded write twice."""

    def run(self: ForwardedCallExecutor, sender: str, message: Forward, response: Response) -> None:
        original(self, sender, message, response)
        if message.session:
            original(self, sender, message, response)

    original = ForwardedCallExecutor.run
    patch.setattr(ForwardedCallExecutor, "run", run)
    patch.setattr(SavedResponses, "add", lambda self, *args: None)


def reveal_before_commit(patch: Patch) -> None:
    """Planted bug: clients see writes before a majority has them."""
    patch.setattr(Journal, "require_majority", lambda self, is_required: None)


def read_without_asking(patch: Patch) -> None:
    """Planted bug: a linearizable read does not ask the primary."""

    def read_index(self: ReadIndex) -> Any:
        return succeed(0)

    patch.setattr(ReadIndex, "read_index", read_index)


def rewired(patch: Patch, wrap: Callable[[TcpProtocol, Write], Write]) -> None:
    """Wrap the function that writes to each TCP client, so that a fault can change the output."""

    def begin(self: TcpProtocol) -> None:
        original(self)
        self.session.write = wrap(self, self.session.write)

    original = TcpProtocol._begin
    patch.setattr(TcpProtocol, "_begin", begin)


def events_out_of_order(patch: Patch) -> None:
    """Planted bug: an event is held back, and is sent after the next output to its client."""

    def wrap(protocol: TcpProtocol, write: Write) -> Write:
        held: list[bytes] = []

        def swapped(data: bytes) -> None:
            if data.startswith(b"changed") and not held:
                held.append(data)
            else:
                write(data)
                while held:
                    write(held.pop())

        return swapped

    rewired(patch, wrap)


def reply_to_another(patch: Patch) -> None:
    """Planted bug: two clients that read from one node get each other's responses."""
    held: dict[int, tuple[Write, bytes]] = {}

    def wrap(protocol: TcpProtocol, write: Write) -> Write:
        place = id(protocol.factory)

        def swapped(data: bytes) -> None:
            if not data.startswith(b"value "):
                write(data)
            elif place not in held:
                held[place] = write, data
            else:
                other, response = held.pop(place)
                other(data)
                write(response)

        return swapped

    rewired(patch, wrap)


# -- arbiters --------------------------------------------------------------------------------------


def forget_what_waits_for_room(patch: Patch) -> None:
    """Planted bug: an arbiter that was at its limit of open conflicts is not sent the waiting
    conflicts after it has resolved some."""
    patch.setattr(Arbitration, "_send_later", lambda self, client: None)


def count_what_is_decided(patch: Patch) -> None:
    """Planted bug: a resolved conflict still counts against an arbiter's limit of open
    conflicts."""
    original = Arbitration._conflict_changed

    def changed(self: Arbitration, database: Any, op: LogEntry) -> None:
        if op.key not in database.resolved:
            original(self, database, op)

    patch.setattr(Arbitration, "_conflict_changed", changed)


def decide_what_is_decided(patch: Patch) -> None:
    """Planted bug: an arbiter's decision is applied even if the conflict is already resolved."""
    original = Conflicts.resolve

    @wraps(original)
    def resolve(self: Any, client: Any, *arguments: Any) -> Any:
        try:
            return original(self, client, *arguments)
        except CommandError:
            _, _, key, version, value = arguments
            self.writer.state.change(client.identity.database, SET, key, value, version + 1)
            return None

    patch.setattr(Conflicts, "resolve", resolve)


def forget_the_version_before(patch: Patch) -> None:
    """Planted bug: a conflict does not record the version that its key had before."""
    original = StateMachine.change

    def change(self: StateMachine, database: Any, kind: int, key: bytes, *rest: Any) -> Any:
        if rest and (rest[0] or b"").startswith(b"resolve "):
            rest = rest[0], 0
        return original(self, database, kind, key, *rest)

    patch.setattr(StateMachine, "change", change)


def trust_restored_files(patch: Patch) -> None:
    """Planted bug: a member that was restored from an old copy votes as if its log were
    complete."""
    patch.setattr(SimulatedFiles, "born", lambda self, name: 0)


def revive_the_lease(patch: Patch) -> None:
    """Planted bug: a restored member, which has forgotten its vote, renews the lease of a deposed
    primary."""
    patch.setattr(
        Bully, "set_incomplete", lambda self, nodes, _: setattr(self, "incomplete", set(nodes))
    )


def ignore_the_position(patch: Patch) -> None:
    """Planted bug: a client that resumes a watch is treated as up to date, so it misses the changes
    since its log position."""
    patch.setattr(
        ChangeHistory, "find", lambda self, _, since: self._journal.index if since else None
    )


def compare_no_epochs(patch: Patch) -> None:
    """Planted bug: a resumed watch ignores the epoch of its log position, so it may resume from a
    part of the log that was rolled back."""
    patch.setattr(
        ChangeHistory, "find", lambda self, _, since: int(since.split("-")[1]) if since else None
    )


def run_writes_in_any_order(patch: Patch) -> None:
    """Planted bug: a numbered write runs although an earlier write of its session may still
    arrive."""
    patch.setattr(SavedResponses, "follows", lambda *_: True)


def send_a_page_twice(patch: Patch) -> None:
    """Planted bug: a message with changes is sent again after the next one."""
    original, last = Notifications.changes, dict[Any, bytes]()

    def changes(self: Notifications, scope: ReadScope, *arguments: Any) -> bytes:
        text, before = original(self, scope, *arguments), last.get((self, scope), b"")
        last[self, scope] = text
        return text + before

    patch.setattr(Notifications, "changes", changes)


def show_all_keys(patch: Patch) -> None:
    """Planted bug: the node sends changes to a client without checking its read rights."""
    patch.setattr(ReadScope, "shows", lambda self, key, is_named: True)


def split_a_transaction(patch: Patch) -> None:
    """Planted bug: the client sends each operation of a transaction as a separate write."""

    def write(self: Page, method: str, **params: Any) -> None:
        parts = [{"operations": [one]} for one in params.get("operations", ())]
        for part in parts or [params]:
            original(self, method, **part)

    original = Page._write
    patch.setattr(Page, "_write", write)


def leave_a_window_short(patch: Patch) -> None:
    """Planted bug: the result of a live query is not refilled after a key has left it."""
    original = Selection.names

    def names(self: Selection, limit: int, after: bytes | None = None) -> list[bytes]:
        return original(self, limit) if after is None else []

    patch.setattr(Selection, "names", names)


def overlook_the_last_of_a_window(patch: Patch) -> None:
    """Planted bug: when a live query has as many results as its limit allows, it misses writes to
    the last key of the result."""
    original = Window._fill

    def fill(self: Window, before: dict[bytes, int]) -> None:
        original(self, before)
        if len(self._names) == self._query.limit:
            if self._query.reverse:
                self._low += b"\x00"
            else:
                self._high = self._names[-1]

    patch.setattr(Window, "_fill", fill)


def keep_removed_keys_in_index(patch: Patch) -> None:
    """Planted bug: a removed key stays in the key index."""
    original = KeyIndex.on_change

    def note(self: KeyIndex, key: bytes, old: LogEntry | None, new: LogEntry | None) -> None:
        if new is not None and new.value is not None:
            original(self, key, old, new)

    patch.setattr(KeyIndex, "on_change", note)


def run_queries_locally(patch: Patch) -> None:
    """Planted bug: the read concern applies only to operations on one key, so queries may be
    stale."""
    original = WriteConcerns.holds

    def holds(self: WriteConcerns, client: Session, operation: DeclaredOperation) -> bool:
        return original(self, client, operation) and (
            operation.writes or operation.right is not None
        )

    patch.setattr(WriteConcerns, "holds", holds)


def take_calls_for_texts(patch: Patch) -> None:
    """Planted bug: forwarded calls that were put back into a session's queue reach the fast path
    for text commands, which cannot handle call objects."""
    original = Pipeline._run

    def run(self: Pipeline, client: Session, lines: Any, at: int, plain: bool) -> bool:
        return original(self, client, list(lines), at, plain)

    patch.setattr(Pipeline, "_run", run)


def leave_a_timer(patch: Patch) -> None:
    """Planted bug: each node leaves a timer behind that is never cancelled."""
    original = Run._read_all

    def read_all(self: Run) -> None:
        original(self)
        for node in self.cluster.nodes:
            node.process.callLater(1e6, lambda: None)

    patch.setattr(Run, "_read_all", read_all)


# -- a replica set whose log is in an external engine ----------------------------------------------


def respond_before_the_engine(patch: Patch) -> None:
    """Planted bug: a primary commits what it has logged before the external log engine has
    acknowledged it."""
    original = Appender._written

    def written(self: Appender, first: int, last: int, data: bytes) -> None:
        original(self, first, last, data)
        self._clock.callLater(0.0, self._follower._replica.commit, last)

    patch.setattr(Appender, "_written", written)


def append_without_a_condition(patch: Patch) -> None:
    """Planted bug: the log engine appends without checking the expected position, so a deposed
    primary can still write."""
    original = StoredLog.append
    patch.setattr(StoredLog, "append", lambda self, after, data: original(self, self.last, data))


def skip_a_hole(patch: Patch) -> None:
    """Planted bug: a follower skips an entry that is missing in the log engine, and continues with
    the next one."""
    original = Follower._take

    def take(self: Follower, number: int, data: bytes) -> bool:
        entry = decode(data, EngineEntry)
        assert entry is not None
        self.number, self._checksum = number - 1, entry.previous
        return original(self, number, data)

    patch.setattr(Follower, "_take", take)


def go_back_with_the_engine(patch: Patch) -> None:
    """Planted bug: when the log engine has lost entries, a node moves its own position back to the
    engine's last entry."""
    original = Follower.step

    async def step(self: Follower) -> None:
        last = await self._log.last()
        if last is not None and last[0] < self.number:
            self.number = self.known = last[0]
            self.head, self._checksum = decode(last[1], EngineEntry), checksum_of(last[1])
        await original(self)

    patch.setattr(Follower, "step", step)


def leave_the_role_to_a_minority(patch: Patch) -> None:
    """Planted bug: no node takes over from a primary that reaches the log engine but only a
    minority of the nodes."""
    patch.setattr(Takeover, "is_primary_in_minority", lambda self, own_reach: False)


# -- the core of the Python client -----------------------------------------------------------------


def number_a_repeated_write_anew(patch: Patch) -> None:
    """Planted bug: the client retries a write with a new sequence number, so the node cannot
    recognize the retry and runs the write twice."""
    original = Requests.lost

    def lost(self: Requests, reason: str) -> None:
        original(self, reason)
        for request in self:
            request.once = 0

    patch.setattr(Requests, "lost", lost)


def overlook_a_reset(patch: Patch) -> None:
    """Planted bug: when the node restarts a watch and sends all of its keys again, the client keeps
    old keys that no longer exist."""
    original = Watch.begin
    patch.setattr(Watch, "begin", lambda self, reset, sent: original(self, False, sent))


def bring_a_lost_lock_back(patch: Patch) -> None:
    """Planted bug: the client creates a lock again that it has lost, like any ephemeral key."""
    original = EphemeralKeys._record
    patch.setattr(
        EphemeralKeys,
        "_record",
        lambda self, operation, value, has_condition: original(self, operation, value, False),
    )


def forget_to_renew_locks(patch: Patch) -> None:
    """Planted bug: the client leaves its lock at the node that it was connected to."""
    patch.setattr(EphemeralKeys, "renew", lambda self: None)


def pass_every_check(patch: Patch) -> None:
    """Planted bug: the node lets a former holder of a lock write."""
    original = conditions._is_met
    patch.setattr(
        conditions,
        "_is_met",
        lambda author, database, write, old: (
            write.kind == "check" or original(author, database, write, old)
        ),
    )


def plan(*faults: str, base: str = "usual", seconds: float = 3.0, **more: Any) -> Plan:
    """Return a short plan in which the given faults follow each other, starting almost at once."""
    return replace(PLANS[base], faults=faults, in_turn=True, seconds=seconds, rest=15.0, **more)


QUIET = plan(seconds=0.5)
PAGES = plan(base="pages", seconds=1.0)
DEPOSE = plan("depose", seconds=2.5)
PAGES_DEPOSED = plan("depose", base="pages", seconds=6.0)
AHEAD = plan("crash-ahead", seconds=6.0)
RESTORE = plan("restore", seconds=5.0)
DISPUTES = plan("depose", base="arbiters", seconds=2.5)
LOCKS = plan(base="locks", seconds=40.0, writers=0)
BOTH_SERVE = "node . serves, and node . is primary"
LACKS = "primary of epoch .* lacks the write"
WRONG_PICTURE = "page .* (sees other values|was sent .* after)"
PARTED = "not alike: logs end at"

CASES: Final[list[tuple[Callable[[Patch], None], str, Plan]]] = [
    (rank_without_the_log, LACKS, AHEAD),
    (epoch_not_saved, "has two primaries", plan("crash-in-election", seconds=4.0)),
    (never_step_down, PARTED, DEPOSE),
    (serve_after_the_lease, BOTH_SERVE, DEPOSE),
    (elect_by_half, f"{LACKS}|is primary", DEPOSE),
    (serve_too_long, BOTH_SERVE, DEPOSE),
    (acknowledge_before_append, f"{LACKS}|{PARTED}", DEPOSE),
    (commit_alone, f"{LACKS}|not linearizable", DEPOSE),
    (
        blind_common_point,
        "endless loop|not on what is before",
        replace(DEPOSE, rest=3.0, start_seconds=0.0),
    ),
    (cut_below, PARTED, DEPOSE),
    (forget_the_tail, "was answered, and is lost", plan("depose", base="primary")),
    (apply_before_commit, "which is not committed", QUIET),
    (apply_all_at_the_start, "which is not committed", AHEAD),
    (trust_half_a_full_sync, "states (that )?differ", plan("crash-in-sync")),
    (forward_twice, "not linearizable", QUIET),
    (reveal_before_commit, "was sent .* after", plan("depose", writers=8, watchers=8, keys=12)),
    (read_without_asking, "not linearizable", plan("isolate", writers=12, keys=1, seconds=1.0)),
    (events_out_of_order, "was sent .* after", QUIET),
    (reply_to_another, "not linearizable", QUIET),
    (forget_what_waits_for_room, "not decided", DISPUTES),
    (count_what_is_decided, "not decided", DISPUTES),
    (decide_what_is_decided, "not decided|is what it was|place of a later one", DISPUTES),
    (forget_the_version_before, "takes the place of a later one", DISPUTES),
    (trust_restored_files, f"{LACKS}|has two primaries", RESTORE),
    (revive_the_lease, LACKS, plan("restore-voter")),
    (ignore_the_position, "sees other values", PAGES),
    (compare_no_epochs, WRONG_PICTURE, plan("depose", base="pages-primary")),
    (
        run_writes_in_any_order,
        "out of order",
        replace(PAGES_DEPOSED, pages=10, writers=0, rest=30.0),
    ),
    (send_a_page_twice, WRONG_PICTURE, PAGES),
    (show_all_keys, "sees other values", PAGES),
    (split_a_transaction, "a part of a transaction", PAGES),
    (leave_a_window_short, "has a wrong window", PAGES),
    (overlook_the_last_of_a_window, "has a wrong window", PAGES),
    (keep_removed_keys_in_index, "keys are not in order", replace(QUIET, rest=3.0)),
    (run_queries_locally, "got a stale answer", plan("slow", base="pages", query_readers=3)),
    (
        take_calls_for_texts,
        "'Call' is not a container or iterable",
        PLANS["bursts"],
    ),
    (leave_a_timer, "delayed calls are left", QUIET),
    (number_a_repeated_write_anew, r"too often|after \d+ increments", replace(PAGES, pages=10)),
    (overlook_a_reset, "sees other values", plan("depose", base="pages-primary")),
    (bring_a_lost_lock_back, "the lock is stuck", replace(LOCKS, contenders=1)),
    (forget_to_renew_locks, "has lost the lock", LOCKS),
    (pass_every_check, "wrote at .*, after", LOCKS),
    (respond_before_the_engine, "which the engine lacks", plan(base="engine", seconds=0.5)),
    (
        append_without_a_condition,
        "does not continue",
        plan("cut-off-primary", base="engine", seconds=2.0),
    ),
    (run_queries_locally, "got a stale answer", plan(base="engine-pages", seconds=1.0)),
    (skip_a_hole, "has left its set", plan("engine-hole", base="engine", seconds=1.5)),
    (go_back_with_the_engine, "leads from", plan("engine-forgets", base="engine", seconds=1.0)),
    (
        leave_the_role_to_a_minority,
        "do not serve",
        plan("only-engine", base="engine-partitions", seconds=8.0),
    ),
]
"""Each planted fault, a pattern for the expected failure message, and a plan that provokes it."""

without_the_fault = cache(simulate)


@pytest.mark.sample(8)
@pytest.mark.parametrize(
    ("fault", "failure", "made"), CASES, ids=[one[0].__name__ for one in CASES]
)
def test_a_planted_fault_is_found(fault: Callable[[Patch], None], failure: str, made: Plan) -> None:
    def failure_of(seed: int) -> str | None:
        with Patch.context() as patch:
            fault(patch)
            return simulate(seed, made).failure

    seed = find_seed(SEEDS, failure_of, failure)
    assert without_the_fault(seed, made).failure is None
