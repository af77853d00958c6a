"""The fast path and the general path produce the same bytes and log entries for any input."""

from contextlib import AbstractContextManager
from unittest import mock

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec import structs

from nuntwist.core.pipeline import fast_path
from nuntwist.testing import EPOCH_2026, MemoryNode, client_frame
from tests.support.memory_nodes import plugins

ODD_KEYS = ["%2e%2e", "..", "a\\..\\b", "a\xa0b", "\u3000", "a\x85", "a\u2028b", "a\tb", "*", "a*"]
KEYS = st.sampled_from(
    ["a", "b", "name", "é", "$connections", "$$token", "", "x" * 200]
) | st.sampled_from(ODD_KEYS)
VALUES = st.one_of(
    st.sampled_from(["", "1", "v", " v ", "a b  c", "$x", "a;b", "é", "x" * 200, "y" * 70_000]),
    st.text(max_size=20).filter(lambda t: "\n" not in t),
)
COMMANDS = st.one_of(
    st.builds("get {}".format, KEYS),
    st.builds("set {} {}".format, KEYS, VALUES),
    st.builds("set {} {}".format, KEYS, VALUES),
    st.builds("remove {}".format, KEYS),
    st.builds("increment {}".format, KEYS),
    st.builds(
        "increment {} {}".format,
        KEYS,
        st.sampled_from(["", "-3", "+2", " 4", "1 0", "x", 2**63 - 1, -(2**63), 2**63]),
    ),
    st.builds("watch {}".format, KEYS),
    st.builds("unwatch {}".format, KEYS),
    st.builds("get-safe {}".format, KEYS),
    st.builds("set-safe {} 3 {}".format, KEYS, VALUES),
    st.sampled_from(
        ["keys", "get", "set", "nope", "", " get a", "get a;", "use-db d t", "get a b"]
    ),
)
CHUNKS = st.lists(st.lists(COMMANDS, min_size=1, max_size=8), min_size=1, max_size=6)
EACH_ODD_KEY = [[f"get {key}", f"set {key} 1", f"set {key} 2", f"get {key}"] for key in ODD_KEYS]


def without_fast_path() -> AbstractContextManager[object]:
    return mock.patch.object(fast_path, "run", lambda pipeline, client, lines, at, stop: at)


def play(
    chunks: list[list[str]], framed: bool, one_turn: bool = False, refused: int = 99
) -> tuple[list[bytes], list[object]]:
    """Run a conversation. Return what the writer, a reader and a watcher receive, and the log.

    :param one_turn: whether all chunks arrive in one reactor iteration, or one in each.
    :param refused: the number of the first chunk whose writes are refused.
    """
    node = MemoryNode()
    node.admin("create-db d t").close()
    writer = node.ws() if framed else node.tcp()
    watcher, reader = node.tcp(), node.tcp()
    writer.send("use-db d t")
    reader.send("use-db d t")
    for text in ("use-db d t", "watch a", "watch b"):
        watcher.send(text)
    writer.taken()
    watcher.taken()
    for number, chunk in enumerate(chunks):
        if number == refused:
            node.core.pipeline.batches.commit()
            node.core.pipeline.node_state.set_backpressure("not now")
        if framed:
            data = b"".join(client_frame(text.encode()) for text in chunk)
        else:
            data = "".join(text + "\n" for text in chunk).encode()
        writer.protocol.dataReceived(data)
        reader.protocol.dataReceived(b"get a\n")
        if not one_turn:
            node.settle()
    node.settle()
    ops = [structs.replace(op, index=0, stamp=0) for batch in node.oplog.read(1) for op in batch]
    return [writer.taken(), reader.taken(), watcher.taken()], ops


@given(
    framed=st.booleans(), one_turn=st.booleans(), chunks=CHUNKS, refused=st.sampled_from([0, 2, 99])
)
@example(framed=False, one_turn=False, chunks=EACH_ODD_KEY, refused=99)
@example(framed=True, one_turn=True, chunks=EACH_ODD_KEY, refused=99)
def test_the_fast_path_matches_the_general_path_on_any_commands(
    framed: bool, one_turn: bool, chunks: list[list[str]], refused: int
) -> None:
    hot = play(chunks, framed, one_turn, refused)
    with without_fast_path():
        assert play(chunks, framed, one_turn, refused) == hot


@pytest.mark.parametrize("framed", [False, True])
@pytest.mark.parametrize("together", [False, True])
def test_the_fast_path_matches_the_general_path_for_keys_with_lifetimes(
    framed: bool, together: bool
) -> None:
    def run() -> object:
        node = MemoryNode()
        node.admin("create-db d tok")
        page, client = node.page("d", session="s"), node.ws() if framed else node.tcp()
        client.send("use-db d tok")
        page.call("set", key="present", value=1, ephemeral=True)
        for key, ttl_ms in (("overdue", 1_000), ("timed", 9_000), ("untouched", 9_000)):
            page.call("set", key=key, value=1, ttl_ms=ttl_ms)
        # Move the wall clock past the TTL without running the timer that removes the key.
        with mock.patch("nuntwist.testing.clock.EPOCH_2026", EPOCH_2026 + 2.0):
            keys = ("plain", "overdue", "timed", "present")
            steps = (("get", ""), ("set", " 2"), ("get", ""))
            texts = [f"{word} {key}{value}" for word, value in steps for key in keys]
            sent = [client_frame(t.encode()) if framed else f"{t}\n".encode() for t in texts]
            for data in [b"".join(sent)] if together else sent:
                client.deliver(data)
        responses = client.taken()
        assert responses.count(b"value <Empty>") == 2
        page.close()
        node.clock.advance(60.0)
        left = node.page("d").call("get", pattern="*")["entries"]
        assert [entry["key"] for entry in left] == sorted(keys)
        return responses, [
            structs.replace(op, index=0, stamp=0) for batch in node.oplog.read(1) for op in batch
        ]

    hot = run()
    with without_fast_path():
        assert run() == hot


@pytest.mark.parametrize("framed", [False, True])
def test_single_commands_use_the_fast_path_even_after_the_turn_deadline(framed: bool) -> None:
    node = MemoryNode()
    node.admin("create-db d t").close()
    client = node.ws() if framed else node.tcp()
    client.send("use-db d t")
    client.send("ping")
    client.taken()
    client.send("watch b")
    pipeline = node.core.pipeline
    pipeline.scheduler.open_turn()
    pipeline.scheduler.deadline = node.clock.seconds() - 0.001
    for text in (b"set a 1", b"get a", b"get none", b"set b 2"):
        client.protocol.dataReceived(client_frame(text) if framed else text + b"\n")
    assert (pipeline.counters.sets, pipeline.counters.gets) == (1, 2)
    node.settle()
    assert pipeline.counters.sets == 2


@pytest.fixture
def taken(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The number of lines that the fast path consumed in each call."""
    counts: list[int] = []
    run = fast_path.run

    def counted(pipeline, client, lines, at, stop):  # type: ignore[no-untyped-def]
        end = run(pipeline, client, lines, at, stop)
        counts.append(end - at)
        return end

    monkeypatch.setattr(fast_path, "run", counted)
    return counts


def test_plain_gets_and_sets_use_the_fast_path(taken: list[int]) -> None:
    node = MemoryNode()
    node.admin("create-db d t").close()
    client = node.tcp()
    client.send("use-db d t")
    taken.clear()
    client.send("set a 1\nget a\nget missing\nset b x y")
    assert taken == [4]
    assert client.received() == "ok \nok \nvalue 1\nok \nvalue <Empty>\nok \nok \n"


def test_reads_use_the_fast_path_while_writes_are_refused(taken: list[int]) -> None:
    """The test sets the refusal directly; in production, a secondary or a full disk causes it."""
    node = MemoryNode()
    node.admin("create-db d t", "use-db d t", "set a 1").close()
    client = node.tcp()
    client.send("use-db d t")
    client.received()
    node.core.pipeline.node_state.set_backpressure("not now")
    taken.clear()
    client.send("get a\nget b\nset a 2\nget a")
    assert taken == [2, 1]
    refusal = "error storage unavailable: not now \n"
    assert client.received() == f"value 1\nok \nvalue <Empty>\nok \n{refusal}value 1\nok \n"


def test_plain_writes_of_a_batch_share_one_stamp() -> None:
    node = MemoryNode()
    node.admin("create-db d t", "use-db d t", "set a 1\nset b 2", "set c 3")
    a, b, c = [op.stamp for ops in node.oplog.read(1) for op in ops]
    assert a == b < c


def test_a_validator_of_all_databases_is_not_bypassed() -> None:
    seen: list[object] = []
    node = plugins.node_with(plugins.Validator(seen.append, database=None))
    node.admin("use-db d tok", "set k 1")
    assert len(seen) == 1


def test_each_fast_increment_is_counted() -> None:
    node = plugins.node_with()
    node.admin("use-db d tok", "increment n 1", "increment n 1")
    assert node.core.counters.commands["increment"] == 2


def test_a_single_get_does_not_overtake_queued_output() -> None:
    client = plugins.node_with().admin("use-db d tok", "set k 1")
    output = client.protocol.session.output
    output.set_streaming(True)
    assert client.ask("get k") == ""


def test_an_unanswered_write_keeps_its_response_after_a_later_fast_set() -> None:
    page = plugins.node_with().page("d", session="s")
    first = page.call("set", key="k", value=1, once=1)
    page.call("set", key="k", value=2, once=2)
    assert page.call("set", key="k", value=1, once=1, again=True) == first
