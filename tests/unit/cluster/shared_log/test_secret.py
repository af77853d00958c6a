"""With a shared log, a node with the wrong secret is refused, and the secret can be rotated."""

import hashlib
from dataclasses import replace

import pytest
from msgspec import msgpack, structs

from nuntwist.cluster.shared_log import appender, member
from nuntwist.cluster.shared_log.entries import EngineEntry, decode, encode
from nuntwist.cluster.shared_log.secret import SetSecret
from nuntwist.config import NodeConfig, make_config
from nuntwist.errors import ConfigError
from nuntwist.server.replicas import World
from tests.support.memory_sets.engine_set import EngineSet

OK = "ok \n"
OLD, NEW = NodeConfig().stored_secret.decode(), "another secret of the set"


def with_data(replay: int | None = None) -> EngineSet:
    """Start only node 1, and write a key. Node 2 may become primary, and node 3 is a reader."""
    nodes = EngineSet(2, 1, replay=replay)
    nodes.start(1)
    nodes.until(nodes.is_formed)
    assert nodes.ask(1, "create-db d t", "use-db d t", "set k " + "v" * 30_000)[-1] == OK
    nodes.run(2.0)
    return nodes


def start(nodes: EngineSet, place: int, secret: str, previous: str = "") -> list[str]:
    """Start a node with a secret. The returned list receives the reason if the node is expelled."""
    node, expelled = nodes.nodes[place], list[str]()
    node._config = replace(node._config, cluster_secret=secret, previous_cluster_secret=previous)
    node.start()
    node.replicas.expelled.addCallback(expelled.append)
    return expelled


def assert_refused(nodes: EngineSet, place: int, expelled: list[str]) -> None:
    def epochs() -> set[int | None]:
        entries = [decode(data, EngineEntry) for data in nodes.entries.entries.values()]
        return {entry and entry.epoch for entry in entries}

    node = nodes.nodes[place]
    before = node.oplog.last.index, epochs()
    nodes.run(40.0)
    assert ["another secret" in sentence for sentence in expelled] == [True]
    assert (node.oplog.last.index, epochs()) == before
    assert node.core.replica_set.not_serving() is not None


@pytest.mark.parametrize("replay", [None, 40_000], ids=["entries", "checkpoint"])
@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize("place", [2, 3], ids=["member", "reader"])
def test_a_node_with_another_secret_copies_nothing_and_never_claims(
    place: int, is_down: bool, replay: int | None
) -> None:
    nodes = with_data(replay)
    assert bool(nodes.checkpoints.entries) == bool(replay)
    if is_down:
        nodes.nodes[1].crash()
    assert_refused(nodes, place, start(nodes, place, NEW))
    assert b"d" not in nodes.nodes[place].node.core.catalogue.by_name


def test_a_node_that_starts_while_the_engine_is_unreachable_is_refused_later() -> None:
    nodes = with_data()
    nodes.engine.cut.add(2)
    expelled = start(nodes, 2, NEW)
    nodes.run(5.0)
    nodes.engine.cut.clear()
    assert_refused(nodes, 2, expelled)


def test_a_reader_that_waits_at_an_empty_log_is_refused_at_the_first_claim() -> None:
    nodes = EngineSet(1, 1)
    expelled = start(nodes, 2, NEW)
    nodes.run(2.0)
    nodes.start(1)
    nodes.until(lambda: expelled)
    assert nodes.nodes[2].oplog.last.index == 0


@pytest.mark.parametrize("is_of_this_set", [False, True])
def test_a_node_with_another_secret_is_refused_even_with_an_existing_data_directory(
    is_of_this_set: bool,
) -> None:
    nodes = with_data()
    nodes.nodes[1].crash()
    if not is_of_this_set:
        nodes.engine.logs.clear()
        nodes.start(2)
        nodes.until(nodes.primaries)
        nodes.run(1.0)
    assert_refused(nodes, 1, start(nodes, 1, NEW))
    assert "not caught up" in nodes.ask(1, "use-db d t", "get k")[-1]


def test_a_node_is_not_expelled_when_an_emptied_engine_is_reused_with_another_secret() -> None:
    nodes = with_data()
    nodes.engine.cut.add(1)
    nodes.entries.forget(nodes.entries.last)
    start(nodes, 2, NEW)
    nodes.until(lambda: 2 in nodes.primaries())
    nodes.ask(2, "create-db other t", "use-db other t", *["increment n"] * 3)
    for _ in range(5):
        nodes.ask(2, "use-db other t", "increment n")
    nodes.engine.cut.clear()
    nodes.until(lambda: nodes.nodes[1].shared.peers.failed)
    assert not nodes.nodes[1].replicas.expelled.called


def test_the_secret_is_changed_by_naming_the_previous_one() -> None:
    nodes = with_data()
    forgotten = start(nodes, 3, OLD)
    nodes.until(nodes.is_formed)
    nodes.nodes[1].crash()
    assert_refused(nodes, 2, start(nodes, 2, NEW, previous="not the one of the set"))
    nodes.nodes[2].crash()
    start(nodes, 2, NEW, previous=OLD)
    nodes.until(lambda: forgotten)
    nodes.nodes[3].crash()
    nodes.until(nodes.is_formed)
    assert_refused(nodes, 1, start(nodes, 1, OLD))
    # From now on the new secret is enough, even to read entries written under the old one.
    nodes.nodes[1].crash()
    nodes.replace(2)
    for place in nodes.places:
        start(nodes, place, NEW)
    nodes.until(nodes.is_formed)
    assert "vvv" in nodes.ask(2, "use-db d t", "get k")[-1]


def test_a_log_without_verifiers_is_adopted_and_protected_from_then_on() -> None:
    def without_verifier(entry: EngineEntry) -> bytes:
        fields = structs.astuple(entry)[:9]
        return encode(msgpack.decode(msgpack.encode(fields)))

    with pytest.MonkeyPatch.context() as patch:
        for module in (appender, member):
            patch.setattr(module, "encode", without_verifier)
        nodes = with_data()
        nodes.nodes[1].crash()
    assert {len(msgpack.decode(data[4:])) for data in nodes.entries.entries.values()} == {9}
    start(nodes, 2, NEW)
    nodes.until(nodes.is_formed)
    assert "vvv" in nodes.ask(2, "use-db d t", "get k")[-1]
    assert_refused(nodes, 1, start(nodes, 1, OLD))


def test_the_verifier_is_derived_with_scrypt_and_salted_with_the_replica_set_id() -> None:
    salt = b"nuntwist set 0000000000000007"
    expected = hashlib.scrypt(b"s", salt=salt, n=1 << 14, r=8, p=1, dklen=8)
    log_n = World.__dataclass_fields__["log_n"].default
    assert isinstance(log_n, int)
    secret = SetSecret(b"s", b"previous", log_n)
    assert secret.verifier(7) == expected != secret.verifier(8)


def test_every_entry_has_the_verifier() -> None:
    entries = [decode(data, EngineEntry) for data in with_data().entries.entries.values()]
    assert {len(entry.verifier) if entry else None for entry in entries} == {8}


def test_a_previous_secret_without_an_engine_is_refused() -> None:
    with pytest.raises(ConfigError, match="NUN_PREVIOUS_CLUSTER_SECRET is set but no engine is"):
        make_config({}, {"NUN_PREVIOUS_CLUSTER_SECRET": "old"})
