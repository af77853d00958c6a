"""Watches share one memory limit. At the limit, new ones are refused or the largest give way."""

import sys
from collections import Counter
from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.logger import LogEvent, capturedLogs, formatEvent, globalLogPublisher

from nuntwist.base.limits import Limits
from nuntwist.core.sessions.subscriptions import EACH, SOLE_WATCHER
from nuntwist.testing import LineConnection, MemoryNode

LIMIT = 1 << 20
LONG = 4_000
LONG_WATCH = EACH + SOLE_WATCHER + LONG
OK = "ok \n"


@pytest.fixture
def log_lines() -> Iterator[list[str]]:
    """The log messages about connections that were closed for their watches."""
    lines: list[str] = []

    def note(event: LogEvent) -> None:
        if "NUN_MAX_CONNECTIONS" in formatEvent(event):
            lines.append(formatEvent(event))

    globalLogPublisher.addObserver(note)
    yield lines
    globalLogPublisher.removeObserver(note)


def node_with(limit: int = LIMIT) -> MemoryNode:
    node = MemoryNode(limits=Limits(watch_total=limit))
    node.admin("create-db d t", "use-db d t", "set-permissions all r *").close()
    return node


def using(node: MemoryNode) -> LineConnection:
    client = node.tcp()
    assert client.ask("use-db d t") == OK
    return client


def watch(client: LineConnection, name: str, size: int) -> str:
    """Watch long keys that use about ``size`` bytes in total, and return the responses."""
    count = size // LONG_WATCH
    return client.ask("\n".join(f"watch {f'{name}{n:05}':x<{LONG}}" for n in range(count)))


def test_the_connection_that_watches_most_is_closed_at_the_limit(log_lines: list[str]) -> None:
    node = node_with()
    original, much, maximum = using(node), using(node), using(node)
    original.ask("watch a\nwatch b")
    assert watch(much, "much", LIMIT // 3) == OK * (LIMIT // 3 // LONG_WATCH)
    watch(maximum, "most", LIMIT // 2)
    assert log_lines == []
    # A smaller connection crosses the limit, but the largest one is closed.
    watch(using(node), "new", LIMIT // 5)
    (line,) = log_lines
    assert line.startswith(f"closed {maximum.protocol.session.identity.peer}: its ")
    assert node.core.counters.watches_closed == 1
    assert maximum.closed
    assert not much.closed
    using(node).ask("set a 1")
    assert node.admin("use-db d t").ask("set a 1") == OK
    assert original.received() == "changed a 1\nchanged-version a 0 1\n"


def test_a_connection_that_fills_the_memory_is_refused_further_watches() -> None:
    node = node_with()
    client = using(node)
    with capturedLogs() as events:
        responses = watch(client, "k", 3 * LIMIT)
    assert responses.count("memory for watches is full") == node.core.counters.watches_refused > 0
    assert sum("watches refused" in formatEvent(event) for event in events) == 1
    assert not client.closed
    assert node.core.pipeline.subscriptions.total == responses.count(OK) * LONG_WATCH < LIMIT


def test_many_small_connections_make_room_for_a_new_one() -> None:
    node = node_with()
    clients = [using(node) for _ in range(64)]
    for number, client in enumerate(clients):
        watch(client, f"{number}-", LIMIT // 50)
    assert 0 < node.core.counters.watches_closed == sum(one.closed for one in clients) < 32
    assert using(node).ask("watch a") == OK


STEPS = st.lists(
    st.tuples(
        st.integers(0, 2),
        st.sampled_from(
            ["watch", "watch", "watch", "unwatch", "unwatch-all", "close", "drop", "use"]
        ),
        st.sampled_from(["a", "b", "c" * 100, "d" * 4_000]),
    ),
    max_size=60,
)


@given(STEPS, st.sampled_from([2_000, 10_000, LIMIT]))
def test_the_total_matches_the_watches_and_never_exceeds_the_limit(
    steps: list[tuple[int, str, str]], limit: int
) -> None:
    node = node_with(limit)
    admin = node.admin("create-db e t")
    clients = [using(node) for _ in range(3)]
    for number, word, key in steps:
        if word == "close":
            clients[number].close()
            clients[number] = using(node)
        elif word == "drop":
            admin.ask("drop-db e")
            admin.ask("create-db e t")
        elif word == "use":
            clients[number].ask("use-db e t" if len(key) > 1 else "use-db d t")
        else:
            clients[number].ask(f"{word} {key}" if word != "unwatch-all" else word)
        watchers = Counter(
            (database, key)
            for client in clients
            for database, keys in client.protocol.session.watches.watching.items()
            for key in keys
        )
        expected = sum(EACH + len(key) for _, key in watchers.elements())
        expected += SOLE_WATCHER * list(watchers.values()).count(1)
        assert node.core.pipeline.subscriptions.total == expected <= limit


def test_ended_watches_leave_no_large_tables_behind() -> None:
    node = node_with()
    client, *others = (using(node) for _ in range(40))
    client.ask("\n".join(f"watch {number}" for number in range(500)))
    for command in ("watch 0", "unwatch 0"):
        for other in others:
            other.ask(command)
    client.ask("\n".join(f"unwatch {number}" for number in range(1, 500)))
    ((database, names),) = client.protocol.session.watches.watching.items()
    (sessions,) = database.watchers[b"0"].values()
    assert sys.getsizeof(names) < 600
    assert sys.getsizeof(sessions) < 600
    node.admin("use-db d t", "set 0 x")
    assert client.received().startswith("changed 0 x")
