"""Attacks on a node with the tutorial's rules: directly, through a secondary or a worker.

The attacks are those of ``python -m benchmarks --only attacks``, at a small size. These tests check
the responses and the stability of the replica set. The benchmark measures the delays.
"""

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import count

import pytest

from tests.support.inputs import attacks
from tests.support.inputs.attacks import HONEST, HOSTILE, Caller, HonestReader
from tests.support.inputs.board import BOARD_RULES
from tests.support.processes.harness import PASSWORD, USER, Process, no_trace_of_trouble, wait_until
from tests.support.processes.replica_set import Nodes
from tests.support.processes.workers import paused, worker_of

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs all of 127.0.0.0/8")

PROCESS_MIB = 256
WATCH_MEMORY = 28 << 20
"""The bytes that all watches may take in such a process, with what it lends to clients."""
CARDS = 49
TOKEN = "board-token"
LOG_LINES = 30
"""The maximum number of lines that the nodes may log for an attack of any size."""

_numbers = count()


@dataclass
class Servers:
    """The nodes under attack. Clients reach them directly, through a secondary or through a worker.

    :ivar nodes: their replica set, if they form one.
    :ivar has_worker: whether clients must be served by the worker of the single node.
    """

    processes: list[Process]
    nodes: Nodes | None = None
    has_worker: bool = False

    def epochs(self) -> list[int]:
        if self.nodes is None:
            return []
        return [self.nodes.state(place)["epoch"] for place in self.nodes.running]

    def has_logged(self, text: str) -> bool:
        return any(text in process.log for process in self.processes)

    def log_lines(self) -> int:
        return sum(process.log.count("\n") for process in self.processes)


@pytest.fixture(scope="module", params=["node", "secondary", "worker"])
def servers(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Servers]:
    where = tmp_path_factory.mktemp(request.param)
    if request.param == "secondary":
        with Nodes(where, 3, NUN_TOTAL_MEMORY=f"{PROCESS_MIB}MiB") as nodes:
            nodes.form()
            yield Servers(nodes.processes, nodes)
        return
    has_worker = request.param == "worker"
    processes = 2 if has_worker else 1
    settings = {"NUN_TOTAL_MEMORY": f"{processes * PROCESS_MIB}MiB"}
    with Process(where, "--workers", str(processes), variables=settings) as node:
        if has_worker:
            worker_of(node)
        yield Servers([node], has_worker=has_worker)


class Board:
    """A new database with the tutorial's rules and some cards, with helpers that connect clients to
    the nodes under attack."""

    def __init__(self, servers: Servers, stack: ExitStack) -> None:
        self.name = f"board{next(_numbers)}"
        self._servers = servers
        self._stack = stack
        place = 0
        if servers.nodes is not None:
            servers.nodes.wait_until_formed()
            place = servers.nodes.primary()
        self._primary = servers.processes[place]
        self._entry = servers.processes[place - 1]
        self._primary.create(self.name, TOKEN)
        wait_until(self._can_log_in, "the database to reach the attacked process")
        admin = self.admin()
        admin.result("set_rules", text=BOARD_RULES)
        attacks.put_cards(admin, CARDS)

    def _can_log_in(self) -> bool:
        try:
            self.admin()
        except attacks.Refused:
            return False
        return True

    def open(self, source: str) -> Caller:
        """Connect to the node or the worker that is under attack, without logging in."""
        address = self._entry.address("HTTP")
        if not self._servers.has_worker:
            return self._stack.enter_context(Caller(address, None, source))
        # The worker accepts at once only while the main process has about as many connections.
        with paused(worker_of(self._entry)):
            self._stack.enter_context(Caller(address, None, HONEST))
        with paused(self._entry.pid):
            return self._stack.enter_context(Caller(address, None, source))

    def connect(self, source: str, **login: str) -> Caller:
        caller = self.open(source)
        caller.log_in(self.name, **login)
        return caller

    def connect_to_primary(self, source: str, **login: str) -> Caller:
        if self._primary is self._entry:
            return self.connect(source, **login)
        address = self._primary.address("HTTP")
        return self._stack.enter_context(Caller(address, self.name, source, **login))

    def admin(self) -> Caller:
        return self.connect(HONEST, user=USER, token=PASSWORD)

    @contextmanager
    def unharmed(self) -> Iterator[None]:
        """Check that an attack in the block harms no honest client, causes no election, and logs
        little."""
        servers = self._servers
        reader = HonestReader(self.connect(HONEST))
        epochs, lines = servers.epochs(), servers.log_lines()
        with reader:
            yield
        assert reader.failure is None
        assert attacks.vote_for_all(self.connect(HONEST), 1) == {"ok": 1}
        assert servers.epochs() == epochs
        assert servers.log_lines() - lines <= LOG_LINES
        for process in servers.processes:
            no_trace_of_trouble(process.log)


@pytest.fixture
def board(servers: Servers) -> Iterator[Board]:
    with ExitStack() as stack:
        yield Board(servers, stack)


@pytest.mark.sample(1)
def test_votes_that_change_many_live_queries_cause_no_election(
    board: Board, servers: Servers
) -> None:
    voter, watcher = board.connect(HONEST), board.connect(HONEST)
    top = {"pattern": "cards/*", "order_by": "votes", "from": 1, "count": True}
    watcher.result("watch", query=top)
    with board.unharmed():
        # Open live queries on the primary too. In a replica set the other clients use a secondary,
        # and this way the votes cause work on both nodes.
        with attacks.reading([voter, watcher]):
            callers, outcomes = attacks.open_windows(board.connect, 2, 200)
            at_primary, more = attacks.open_windows(board.connect_to_primary, 8, 200)
        callers += at_primary
        assert outcomes + more == {"ok": 2000}
        with attacks.reading(callers):
            assert attacks.vote_for_all(voter, CARDS) == {"ok": 1}
        assert watcher.result("get", **top)["count"] == CARDS
        # The node sends a client its queued changes before it acknowledges that client's write, so
        # these writes wait for all work that the votes have caused. Use every second connection,
        # because each user has two connections but may vote only once.
        for caller in callers[::2]:
            port = caller.socket.getsockname()[1]
            outcome = attacks.vote_for_all(caller, 1)
            if outcome != {"ok": 1}:
                # On a slow machine, the node may close this attacker, but only for this reason.
                assert outcome == {"closed": 1}
                reason = f"closed {HOSTILE}:{port}: for 10 s its live queries have changed faster"
                wait_until(partial(servers.has_logged, reason), "the reason for closing")


def test_a_recursive_schema_is_refused_and_so_are_its_trees(board: Board) -> None:
    rules = {"text": BOARD_RULES + attacks.TREE_RULES}
    assert board.admin().attempt([("set_rules", rules)]) == {"invalid": 1}
    with board.unharmed():
        assert attacks.write_tree(board.connect(HOSTILE), 25) == {"forbidden": 1}


@pytest.mark.campaign
def test_others_can_watch_after_visitors_have_filled_the_memory(
    board: Board, servers: Servers
) -> None:
    with board.unharmed():
        callers, outcomes = attacks.fill_memory(board.connect, WATCH_MEMORY)
        assert outcomes["ok"]
        wait_until(partial(servers.has_logged, "all together may take"), "a full pool")
        assert set(outcomes) <= {"ok", "invalid", "too_large", "closed"}
        with attacks.reading(callers):
            assert attacks.can_watch(board.admin)
            assert attacks.can_watch(partial(board.connect, HONEST, token=TOKEN))
            assert attacks.can_watch(partial(board.connect, HONEST))


def test_refused_patches_count_against_the_upload_limit_of_their_sender(board: Board) -> None:
    # Set the upload limit so low that, once it is used up, it allows no further card for most of a
    # minute.
    board.admin().result("set_rules", text=f'auth.upload = "1MiB/day"\n{BOARD_RULES}')
    visitor = board.connect(HOSTILE)
    with board.unharmed():
        outcomes = attacks.merge_large_patches(visitor, 3)
        assert outcomes["too_large"]
        assert set(outcomes) <= {"too_large", "rate_limited"}
        card = {"key": "cards/" + "x" * 250, "value": {"text": "x" * 450}}
        assert visitor.attempt([("set", card)]) == {"rate_limited": 1}


def test_logins_with_a_malformed_token_are_throttled_and_do_not_flood_the_log(board: Board) -> None:
    # Attack from a separate IP address, because the node keeps throttling that address after this
    # test has ended.
    stranger = partial(board.open, "127.3.0.2")
    with board.unharmed():
        outcomes = attacks.log_in_badly(stranger, board.name, 200, patience=1.0)
        assert set(outcomes) <= {"unauthorized", "rate_limited", "delayed", "closed"}
        assert outcomes["unauthorized"] < 50
