"""Quotas and length limits: their exact boundaries, and the accounting of usage."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import execute

from nuntwist.base.limits import UNLIMITED, DatabaseUsage, Limits, Quota
from nuntwist.base.log_throttle import LOG_SECONDS
from nuntwist.model.database import StoredDatabase
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import LineConnection, MemoryNode
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.forwarding_set import at, responses
from tests.support.memory_sets.memory_set import MemorySet

OK = "ok \n"
# A database stores its token in a key, which counts towards the key quota.
TOKEN_KEYS = 1


def node_with(quota: Quota = UNLIMITED, **limits: Any) -> MemoryNode:
    node = MemoryNode(limits=Limits(quota=quota, **limits))
    node.admin("create-db d t").close()
    return node


def using(node: MemoryNode) -> LineConnection:
    client = node.tcp()
    assert client.ask("use-db d t") == OK
    return client


def database(node: MemoryNode, name: bytes = b"d") -> StoredDatabase:
    return node.core.catalogue.by_name[name]


def usage(node: MemoryNode) -> DatabaseUsage:
    found = database(node).usage
    assert found is not None
    return found


def counted(held: StoredDatabase) -> tuple[int, int]:
    entries = [op for shard in held.shards for op in shard.values()]
    remaining = [op for op in entries if op.value is not None and op.index]
    return len(remaining), sum(len(op.key) + len(op.value or b"") for op in remaining)


def used_by(node: MemoryNode) -> tuple[int, int]:
    """Check the recorded usage, and return the keys and bytes of the database without its token."""
    keys, size = counted(database(node))
    assert (usage(node).keys, usage(node).size) == (keys, size)
    token = database(node).value(b"$$token") or b""
    return keys - TOKEN_KEYS, size - len(b"$$token") - len(token)


def of_bytes(node: MemoryNode, more: int) -> Quota:
    """Return a quota of ``more`` bytes above the current size of the database."""
    return Quota(size=counted(database(node))[1] + more)


# -- keys --


def test_new_keys_beyond_the_key_quota_are_refused() -> None:
    client = using(node := node_with(Quota(keys=TOKEN_KEYS + 2)))
    refusal = "error quota of 3 keys of this database is used up \n"
    assert [client.ask(f"set k{n} v") for n in range(4)] == [OK, OK, refusal, refusal]
    assert client.ask("increment n") == refusal
    assert client.ask("set-safe s 0 v") == refusal
    # Existing keys can still be changed and removed.
    assert client.ask("set k0 other") == OK
    assert client.ask("remove k1") == OK
    assert client.ask("set k2 v") == OK
    assert client.ask("set k3 v") == refusal
    assert used_by(node)[0] == 2
    assert node.core.counters.quota_refusals == 5


@pytest.mark.parametrize("chunks", [1, 3])
def test_a_key_whose_removal_is_not_yet_logged_counts_as_new(chunks: int) -> None:
    """The key's entry stays in memory until the log has recorded the removal."""
    node = MemoryNode(limits=Limits(quota=Quota(keys=TOKEN_KEYS + 3)))
    node.admin("create-db d t arbiter").close()
    arbiter, client = using(node), using(node)
    arbiter.ask("arbiter")
    client.ask("set a 1\nset a 2\nset b 1\nset d 1")
    # The conflicting write stores a conflict record, which takes the quota that removing ``d`` has
    # freed. Setting ``d`` again must therefore fail.
    commands = [b"remove d\n", b"set-safe a 0 3\n", b"set d 2\n"]
    for data in commands if chunks == 3 else [b"".join(commands)]:
        client.protocol.dataReceived(data)
    node.settle()
    responses = client.received()
    assert responses.startswith("ok \nerror $$conflitct unresolved ")
    assert responses.endswith("error quota of 4 keys of this database is used up \n")
    assert usage(node).keys == TOKEN_KEYS + 3


def test_a_full_database_is_logged_once_a_minute() -> None:
    from twisted.logger import globalLogPublisher

    log_lines: list[Any] = []

    def observe(event: Any) -> None:
        if "is full" in (event.get("log_format") or ""):
            log_lines.append(event)

    globalLogPublisher.addObserver(observe)
    try:
        client = using(node := node_with(Quota(keys=TOKEN_KEYS + 2)))

        def fill_and_empty() -> None:
            for n in range(5):
                client.ask(f"set k{n} v")
            for n in range(2):
                client.ask(f"remove k{n}")

        for _ in range(3):
            fill_and_empty()
            assert len(log_lines) == 1
        node.clock.advance(LOG_SECONDS)
        fill_and_empty()
    finally:
        globalLogPublisher.removeObserver(observe)
    assert len(log_lines) == 2


def test_the_admin_database_and_new_users_are_exempt_from_the_quota() -> None:
    node = node_with(Quota(keys=TOKEN_KEYS))
    admin = node.admin("use-db d t")
    assert admin.ask("create-user ana x") == OK
    assert admin.ask("set k v").startswith("error quota")
    admin.ask(f"use-db $admin {node.core.info.password.decode()}")
    assert admin.ask("set k v") == OK


# -- lengths --


@pytest.mark.parametrize("more", ["", " ", "\nset b v"])
def test_a_key_or_name_over_the_length_limit_is_refused(more: str) -> None:
    """The limit applies to single and pipelined commands, with and without the fast path."""
    client = using(node := node_with(key=16))
    long, longest = "k" * 17, "k" * 16
    refusal = "error key too long: the limit is 16 bytes \n"
    for command in ("set {} v", "set-safe {} 0 v", "increment {}", "watch {}"):
        client.ask(f"{command.format(long)}{more}")
        assert client.ask(command.format(long)) == refusal
        assert client.ask(f"set a v\n{command.format(long)}\nset b v") == OK + refusal + OK
        assert client.ask(command.format(longest)) == OK or command.startswith("inc")
        client.ask(f"remove {longest}")
    assert client.ask(f"get {long}") == "value <Empty>\nok \n"
    assert client.ask(f"remove {long}") == OK
    admin = node.admin("use-db d t")
    assert admin.ask(f"create-user {long} x") == refusal
    assert admin.ask(f"create-db {long} t") == "error name too long: the limit is 16 bytes \n"


def test_an_existing_key_over_the_length_limit_stays_usable_until_removed() -> None:
    disk = SimulatedFiles()
    before = MemoryNode(oplog=FileOplog(disk, 1, execute))
    before.admin("create-db d t", "use-db d t", f"set {'k' * 50} v").close()
    node = MemoryNode(oplog=FileOplog(disk, 1, execute), limits=Limits(key=16))
    client = using(node)
    assert client.ask(f"get {'k' * 50}") == "value v\nok \n"
    for command in ("set {} w", "set-safe {} 7 w", "set {} 1", "increment {}", "watch {}"):
        assert client.ask(command.format("k" * 50)).endswith(OK)
    again = f"set {'k' * 50} x"
    refusal = "error key too long: the limit is 16 bytes \n"
    assert client.ask(f"remove {'k' * 50}\n{again}\nping\n{again}").endswith(
        OK + refusal + "pong\n" + OK + refusal
    )


# -- accounting --

COMMANDS = st.one_of(
    st.builds("set {} {}".format, st.sampled_from("abcde"), st.text("xy", max_size=5)),
    st.builds(
        "set-safe {} {} {}".format,
        st.sampled_from("abcde"),
        st.integers(-3, 4),
        st.text("xy", max_size=5),
    ),
    st.builds("increment {} {}".format, st.sampled_from("fgh"), st.integers(-100, 100)),
    st.builds("remove {}".format, st.sampled_from("abcdefgh")),
)
STEPS = st.one_of(
    st.lists(COMMANDS, min_size=1, max_size=6),
    st.sampled_from(["full", "room", "snapshot", "restart"]),
)


@given(st.lists(STEPS, max_size=25), st.sampled_from(["none", "newer", "arbiter"]))
def test_recorded_usage_matches_the_contents_after_any_sequence_of_commands(
    steps: list[Any], strategy: str
) -> None:
    disk = SimulatedFiles()
    quota = Quota(keys=6, size=300)

    def start() -> MemoryNode:
        return MemoryNode(
            FileOplog(disk, 1, execute), DiskStorage(disk, execute), Limits(quota=quota)
        )

    node = start()
    node.admin(f"create-db d t {strategy}").close()

    def connect() -> list[LineConnection]:
        clients = [using(node) for _ in range(2)]
        clients[1].ask("arbiter")
        return clients

    clients = connect()
    for step in steps:
        if isinstance(step, list):
            clients[0].send("\n".join(step))
        elif step == "full":
            disk.room = 0
        elif step == "room":
            disk.room = None
        elif step == "snapshot":
            node.admin("snapshot true d").close()
        else:
            disk.room = None
            disk.unlock()
            node = start()
            clients = connect()
        keys, size = counted(database(node))
        assert (usage(node).keys, usage(node).size) == (keys, size)
        assert keys <= 6
        assert size <= 300


# -- in a replica set --


def grow(nodes: MemorySet, client: LineConnection, numbers: range) -> list[str]:
    return [responses(nodes, client, f"set k{n} v") for n in numbers]


@pytest.mark.parametrize("copied", [False, True])
def test_every_node_tracks_usage_and_the_primary_enforces_the_quota(copied: bool) -> None:
    nodes = MemorySet(limits=Limits(quota=Quota(keys=TOKEN_KEYS + 3)), check_every=10)
    nodes.run(2.0)
    nodes.nodes[1].admin("create-db d t").close()
    nodes.run(0.2)
    client = at(nodes, 2)
    refusal = "error quota of 4 keys of this database is used up \n"
    assert grow(nodes, client, range(5)) == [OK, OK, OK, refusal, refusal]
    if copied:
        # A full sync must restore both the lost key and its usage.
        database(nodes.nodes[3]).forget(b"k1")
        assert nodes.nodes[3].admin().ask("full-sync") == OK
        nodes.run(2.0)
        assert nodes.nodes[3].node.core.counters.full_syncs == 1
    for me in nodes.ids:
        assert used_by(nodes.nodes[me])[0] == 3, me
    nodes.kill(1)
    nodes.kill(2)
    nodes.restart(2)
    nodes.run(5.0)
    again = at(nodes, nodes.primary())
    assert grow(nodes, again, range(2, 5)) == [OK, refusal, refusal]
    assert responses(nodes, again, "remove k0") == OK
    assert grow(nodes, again, range(3, 5)) == [OK, refusal]
