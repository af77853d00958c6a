"""Measures how much an honest client is delayed when anonymous users try to stall a node.

The node has the tutorial's access rules. An honest visitor, the *reader*, gets one key 200 times a
second. A wait is measured as the CPU time that the reader's node uses between a request and its
response, so that other nodes on the same core do not inflate it. These are the attacks of
``tests/support/inputs/attacks.py``:

1. **Costly requests.** Sixteen connections repeat the costliest requests that are known.
2. **Many live queries**, which the rows call *windows*. Each of 30 users opens 200 different live
   queries over the same cards. An honest visitor then votes for 49 cards in one transaction, so the
   node has to update all those queries.
3. **A recursive schema.** A visitor writes a small tree that violates the key's JSON schema only at
   its deepest leaf. The node may prevent the attack by refusing that schema.
4. **Long bounds.** Visitors fill the memory for watches with live queries whose options ``from``
   and ``to`` are very long. Then the admin, a back end and a visitor from another IP address each
   try to start a watch.
5. **Refused merges.** Visitors merge 1 MB of nested objects into a key whose value is limited to 50
   bytes.
6. **Logins.** Visitors log in with a malformed token that looks like a signed one.

``tests/integration/security/test_attacks.py`` checks the outcomes of the attacks 2 to 6.
"""

import contextlib
import statistics
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial

from benchmarks.harness import sets
from benchmarks.harness.bench import Bench
from benchmarks.harness.browser_caller import BrowserCaller
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.servers import DATABASE, PASSWORD, TOKEN, USER, Node, ServerError
from benchmarks.single_node.processor import processor_seconds, until_idle
from tests.support.inputs import attacks
from tests.support.inputs.attacks import HONEST, HOSTILE, Caller, HonestReader, Outcomes
from tests.support.inputs.board import BOARD_RULES

FLOODERS = 16
WATCH_MEMORY = 832 << 20
"""The most bytes that all watches may take with the default settings, including their loan."""
SMALL_MACHINE = 512 << 20


def run(bench: Bench) -> Iterator[Row]:
    """Measure each attack on nodes of its own."""
    for attack in (_costly, _costly_in_a_set, _windows, _tree, _bounds, _patches, _logins):
        yield from attack(bench)


class _Board:
    """Nodes with the tutorial's access rules, the primary first.

    The client connections that this class opens are closed before the nodes stop.
    """

    def __init__(self, nodes: Sequence[Node], stack: contextlib.ExitStack) -> None:
        self.nodes = nodes
        self._stack = stack

    def connect(self, source: str, place: int = 0, /, **login: str) -> Caller:
        """Log in from the IP address ``source``, at the node with the index ``place``."""
        caller = Caller(self.nodes[place].http_address, DATABASE.decode(), source, **login)
        return self._stack.enter_context(caller)

    def visitor(self, place: int = 0) -> Caller:
        """Log in as the page of an honest visitor, at the node with the index ``place``."""
        page = BrowserCaller(self.nodes[place].http_address, DATABASE.decode())
        return self._stack.enter_context(page)

    def admin(self) -> Caller:
        """Log in as the admin."""
        return self.connect(HONEST, user=USER, token=PASSWORD)

    def stranger(self) -> Caller:
        """Connect from the attacker's address, without a login."""
        return self._stack.enter_context(Caller(self.nodes[0].http_address, None, HOSTILE))

    def reader(self, place: int = 0) -> HonestReader:
        """Connect a well-behaved client that measures the latency of its reads during an attack."""
        clock = partial(processor_seconds, self.nodes[place])
        return HonestReader(self.visitor(place), clock)

    def work(self) -> list[float]:
        """Return the CPU time of each node so far."""
        return [processor_seconds(node) for node in self.nodes]


@contextlib.contextmanager
def _board(
    bench: Bench, title: str, cards: int, size: int = 1, variables: Mapping[str, str] | None = None
) -> Iterator[_Board]:
    bench.say(title)
    with sets.nodes(bench, size, variables) as nodes, contextlib.ExitStack() as stack:
        board = _Board(nodes, stack)
        with board.admin() as admin:
            admin.result("set_rules", text=BOARD_RULES)
            attacks.put_cards(admin, cards)
        for node in nodes[1:]:
            sets.wait_until(partial(sets.follows, nodes[0], node), "a node to follow")
        yield board


def _wait(
    bench: Bench,
    reader: HonestReader,
    pick: Callable[[list[float]], float],
    outcomes: Outcomes,
) -> Side:
    """Summarize the waits of a reader in milliseconds, with the outcomes of the attack as notes.

    :raise ServerError: the reader was refused or disconnected.
    """
    bench.say(
        f"the attack got {dict(outcomes)}, and the honest reader {len(reader.waits)} responses"
    )
    if reader.failure is not None:
        raise ServerError(f"an honest reader has failed: {reader.failure}")
    notes = {"honest answers": float(len(reader.waits)), **outcomes}
    return Side([pick(reader.waits) * 1000], notes=notes)


def _flood(bench: Bench, callers: Sequence[Caller], calls: Sequence[attacks.Call]) -> Outcomes:
    end = time.monotonic() + 2.5 * bench.settings.seconds
    return attacks.flood(callers, calls, lambda: time.monotonic() > end)


def _costly(bench: Bench) -> Iterator[Row]:
    for name, where, sources in (
        ("one", "1 address", [HOSTILE] * FLOODERS),
        ("many", f"{FLOODERS} addresses", [f"127.3.{n}.1" for n in range(FLOODERS)]),
        ("own", "the reader's address", [HONEST] * FLOODERS),
    ):
        title = f"Costly requests from {where}"
        with _board(bench, title, 1000) as board:
            callers = [board.connect(source) for source in sources]
            with board.reader() as reader:
                outcomes = _flood(bench, callers, attacks.COSTLY)
        side = _wait(bench, reader, statistics.median, outcomes)
        yield Row(f"hostile-costly-{name}", f"{title}: median wait of a reader", "ms", side)


def _costly_in_a_set(bench: Bench) -> Iterator[Row]:
    title = "Costly requests through a secondary"
    with _board(bench, title, 1000, 3) as board:
        callers = [board.connect(HOSTILE, 1) for _ in range(FLOODERS)]
        with board.reader(0) as at_primary, board.reader(1) as at_secondary:
            outcomes = _flood(bench, callers, attacks.COSTLY_FORWARDED)
    for name, reader in (("secondary", at_secondary), ("primary", at_primary)):
        side = _wait(bench, reader, statistics.median, outcomes)
        yield Row(f"hostile-costly-{name}", f"{title}: median wait at the {name}", "ms", side)


def _windows(bench: Bench) -> Iterator[Row]:
    users = max(1, bench.settings.hostile * 3 // 1000)
    cards = 49
    title = f"{users * 200:,} windows and {cards} votes at once, three nodes"
    with _board(bench, title, cards, 3) as board:
        callers, outcomes = attacks.open_windows(board.connect, users, 200)
        voter = board.visitor()
        with attacks.reading(callers):
            until_idle(board.nodes[0])
            epoch = board.nodes[0].state()["epoch"]
            begin = board.work()[0]
            with board.reader() as reader:
                outcomes += attacks.vote_for_all(voter, cards)
                _until_done(board.nodes[0])
            work = board.work()[0] - begin
            sets.primary_of(list(board.nodes))
            elections = max(node.state()["epoch"] for node in board.nodes) - epoch
    # If the attack causes an election, the former primary may refuse the reader. That is not
    # treated as an error here, because the number of elections is reported below.
    longest = max(reader.waits, default=work)
    bench.say(f"the attack got {dict(outcomes)}; the honest reader: {reader.failure or 'ok'}")
    side = Side([longest * 1000], notes={"work": work * 1000, **outcomes})
    yield Row("hostile-windows", f"{title}: longest wait of a reader", "ms", side)
    share = Side([100 * longest / work])
    yield Row("hostile-windows-share", f"{title}: that wait, of all the work", "%", share)
    yield Row("hostile-windows-elections", f"{title}: elections", "", Side([elections]))


def _until_done(node: Node) -> None:
    """Wait until a node is idle, apart from the requests of the honest reader."""
    while True:
        before = processor_seconds(node)
        time.sleep(0.3)
        if processor_seconds(node) - before < 0.03:
            return


def _tree(bench: Bench) -> Iterator[Row]:
    title = "A tree against a recursive schema"
    with _board(bench, title, 1) as board:
        outcomes = board.admin().attempt(
            [("set_rules", {"text": BOARD_RULES + attacks.TREE_RULES})]
        )
        visitor = board.connect(HOSTILE)
        with board.reader() as reader:
            # Each level of nesting doubles the time and memory needed to validate the value against
            # the recursive schema.
            outcomes += attacks.write_tree(visitor, 12)
    side = _wait(bench, reader, max, outcomes)
    yield Row("hostile-tree", f"{title}: longest wait of a reader", "ms", side)


def _bounds(bench: Bench) -> Iterator[Row]:
    title = "Queries with long bounds fill the memory"
    yield from _fill_with_bounds(bench, "hostile-bounds", title, WATCH_MEMORY, {})
    title = "The same on a machine of 512 MiB"
    variables = {"NUN_TOTAL_MEMORY": str(SMALL_MACHINE)}
    yield from _fill_with_bounds(bench, "hostile-bounds-512", title, SMALL_MACHINE // 4, variables)


def _fill_with_bounds(
    bench: Bench, row_name: str, title: str, budget: int, variables: Mapping[str, str]
) -> Iterator[Row]:
    """Send long bounds until the node refuses them, or until they exceed ``budget`` bytes."""
    with _board(bench, title, 20, variables=variables) as board:
        callers, outcomes = attacks.fill_memory(board.connect, budget)
        with attacks.reading(callers):
            logins: dict[str, Callable[[], Caller]] = {
                "admin": board.admin,
                "token": partial(board.connect, HONEST, token=TOKEN.decode()),
                "visitor": board.visitor,
            }
            refused = {name: float(not attacks.can_watch(login)) for name, login in logins.items()}
            memory = board.nodes[0].memory()
    bench.say(f"the attack got {dict(outcomes)}")
    what = "of the admin, a token and a visitor, cannot watch"
    side = Side([sum(refused.values())], notes={**refused, **outcomes})
    yield Row(f"{row_name}-refused", f"{title}: {what}", "clients", side)
    yield Row(f"{row_name}-memory", f"{title}: memory of the node", "MB", Side([memory / 1e6]))


def _patches(bench: Bench) -> Iterator[Row]:
    title = "Refused merges of 1 MB"
    with _board(bench, title, 1) as board:
        visitor = board.connect(HOSTILE)
        with board.reader() as reader:
            outcomes = attacks.merge_large_patches(visitor, bench.settings.rounds)
    side = _wait(bench, reader, max, outcomes)
    yield Row("hostile-patches", f"{title}: longest wait of a reader", "ms", side)


def _logins(bench: Bench) -> Iterator[Row]:
    title = f"{bench.settings.hostile:,} logins with a malformed token"
    with _board(bench, title, 1) as board:
        (node,) = board.nodes
        before = node.log.count("\n")
        outcomes = attacks.log_in_badly(board.stranger, DATABASE.decode(), bench.settings.hostile)
        until_idle(node)
        lines = node.log.count("\n") - before
    bench.say(f"the attack got {dict(outcomes)}")
    yield Row("hostile-logins", f"{title}: logged", "lines", Side([lines], notes={**outcomes}))
