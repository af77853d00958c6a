"""A secondary applies committed entries, and has the same state and events as the primary."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nuntwist.errors import StorageUnavailable
from nuntwist.model.database import SHARDS
from nuntwist.model.view import View
from nuntwist.server.replicas import replica_of
from nuntwist.storage.oplog.record import split
from nuntwist.testing import LineConnection, MemoryNode
from tests.support.memory_nodes.restarts import state


class Pair:
    """A primary, and a secondary that receives each log record as soon as it is written.

    :ivar commits: whether each record is committed immediately.
    """

    def __init__(self) -> None:
        self.primary = MemoryNode()
        self.secondary = MemoryNode(in_set=True)
        self.following = replica_of(self.secondary.node)
        self.commits = True
        self.primary.oplog.written = self._written
        self.admin = self.primary.admin()

    def _written(self, first: int, last: int, data: bytes) -> None:
        self.following.follow(split(data, "the primary"))
        if self.commits:
            self.commit()

    def commit(self) -> None:
        """Commit all entries that the secondary has received."""
        self.following.commit(self.following.last.index)

    def on_the_secondary(self, database: str = "d", token: str = "t") -> LineConnection:
        """Return a client of the secondary that has selected a database."""
        client = self.secondary.tcp()
        assert client.ask(f"use-db {database} {token}") == "ok \n"
        return client


@pytest.fixture
def pair() -> Pair:
    pair = Pair()
    pair.admin.send("create-db d t")
    pair.admin.send("use-db d t")
    pair.admin.received()
    return pair


def test_writes_on_the_primary_can_be_read_on_the_secondary(pair: Pair) -> None:
    reader = pair.on_the_secondary()
    pair.admin.send("set k 1")
    assert reader.ask("get-safe k") == "value-version 0 1\nok \n"
    pair.admin.send("increment k 4")
    assert reader.ask("get-safe k") == "value-version 1 5\nok \n"
    pair.admin.send("remove k")
    assert reader.ask("get k") == "value <Empty>\nok \n"
    assert reader.ask("keys") == "keys ,$connections\nok \n"
    assert pair.secondary.node.core.catalogue.by_name[b"d"].find(b"k") is None


def test_a_watcher_on_the_secondary_is_notified_at_once(pair: Pair) -> None:
    watcher = pair.on_the_secondary()
    assert watcher.ask("watch k") == "ok \n"
    pair.admin.send("set k 1")
    pair.admin.send("remove k")
    pair.secondary.settle()
    assert watcher.received() == "changed k 1\nchanged-version k 0 1\nremoved k\n"


def test_a_batch_notifies_pattern_watchers_and_does_not_change_open_views(pair: Pair) -> None:
    pair.admin.send("set a1 old")
    node = pair.secondary.node
    view = View(node.core.catalogue.by_name[b"d"], node.core.pipeline.journal.index)
    pair.admin.send("set b 1\nset a1 new")
    assert b"old" in [op.value for shard in range(SHARDS) for op in view.read(shard)]
    view.close()
    watcher = pair.on_the_secondary()
    watcher.ask("watch a*")
    pair.admin.send("set b 2\nset a2 x\nset c 3")
    pair.secondary.settle()
    assert watcher.received() == "changed a2 x\nchanged-version a2 0 x\n"


def test_clients_of_the_secondary_see_databases_being_created_and_dropped(pair: Pair) -> None:
    admin = pair.secondary.admin("use-db $admin nun-pwd", "watch e")
    pair.admin.send("create-db e t newer")
    pair.secondary.settle()
    assert admin.received() == "changed e {}\nchanged-version e 0 {}\n"
    client = pair.on_the_secondary("e")
    pair.admin.send("drop-db e")
    pair.secondary.settle()
    assert admin.received() == "removed e\n"
    assert client.ask("get k") == "error no-db-selected\nerror error no-db-selected\n \n"
    assert state(pair.secondary) == state(pair.primary)


def test_the_secondary_enforces_the_users_and_permissions_of_the_primary(pair: Pair) -> None:
    pair.admin.send("create-user ann pwd")
    pair.admin.send("set-permissions ann r a*")
    pair.admin.send("set a1 x")
    client = pair.secondary.tcp()
    assert client.ask("use-db d ann pwd") == "ok \n"
    assert client.ask("get a1") == "value x\nok \n"
    assert "permission denied" in client.ask("get b")
    pair.admin.send("set-permissions ann r b*")
    assert "permission denied" in client.ask("get a1")
    pair.admin.send("create-user ann other")
    assert "Invalid token" in pair.secondary.tcp().ask("use-db d ann pwd")


def test_the_secondary_generates_timestamps_later_than_those_it_has_replicated(pair: Pair) -> None:
    pair.admin.send("set k 1")
    assert pair.secondary.node.core.stamps.next() > pair.primary.oplog.last_stamp


# -- entries that are not committed yet ------------------------------------------------------------


def test_nothing_is_visible_on_the_secondary_before_it_is_committed(pair: Pair) -> None:
    client = pair.on_the_secondary()
    pair.admin.send("set a 1")
    client.ask("watch a")
    before = state(pair.secondary)
    pair.commits = False
    for command in ("set a 7", "create-db e t", "use-db e t", "set k 5", "use-db d t", "remove a"):
        pair.admin.send(command)
    assert client.ask("get a") == "value 1\nok \n"
    assert pair.secondary.tcp().ask("use-db e t") == "error Not a valid database name \n"
    assert state(pair.secondary) == before
    pair.commit()
    pair.secondary.settle()
    assert client.received() == "changed a 7\nchanged-version a 1 7\nremoved a\n"
    assert state(pair.secondary) == state(pair.primary)
    assert pair.secondary.node.core.catalogue.by_name[b"d"].find(b"a") is None


def test_uncommitted_entries_beyond_the_memory_limit_are_read_back_from_the_log(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nuntwist.cluster.replica.MAX_BUFFERED", 10)
    pair.commits = False
    for number in range(25):
        pair.admin.send(f"set k{number % 7} {number}")
    # The oldest entries are now only in the log. Commit some of them.
    pair.following.commit(pair.following.last.index - 12)
    assert pair.secondary.node.core.pipeline.journal.index == pair.following.last.index - 12
    pair.commit()
    assert state(pair.secondary) == state(pair.primary)


def test_a_secondary_whose_log_refuses_writes_accepts_no_records(pair: Pair) -> None:
    before = pair.following.last
    pair.secondary.oplog.refusal = "disk full"
    with pytest.raises(StorageUnavailable, match="disk full"):
        pair.admin.send("set a 7")
    assert pair.following.last == before


# -- random commands -------------------------------------------------------------------------------


COMMANDS = st.one_of(
    st.builds("set k{} {}".format, st.integers(0, 3), st.integers(0, 99)),
    st.builds(
        "set-safe k{} {} {}".format, st.integers(0, 3), st.integers(-1, 5), st.integers(0, 9)
    ),
    st.builds("increment n{}".format, st.integers(0, 1)),
    st.builds("remove k{}".format, st.integers(0, 3)),
    st.sampled_from(
        [
            "create-db e t",
            "create-db e t arbiter",
            "drop-db e",
            "use-db e t",
            "use-db d t",
            "create-user ann x",
            "set-permissions ann rw k*",
            "remove $$user_ann",
            "snapshot false",
        ]
    ),
)


@given(st.lists(COMMANDS, max_size=40))
def test_random_commands_give_the_same_state_and_events_on_both_nodes(commands: list[str]) -> None:
    pair = Pair()
    pair.admin.send("create-db d t")
    pair.admin.send("use-db d t")
    there, here = pair.primary.tcp(), pair.on_the_secondary()
    there.send("use-db d t")
    for client in (there, here):
        for key in ("k0", "k1", "n0"):
            client.send(f"watch {key}")
        client.received()
    for command in commands:
        pair.admin.send(command)
        pair.primary.settle()
        pair.secondary.settle()
        assert here.received() == there.received()
    assert state(pair.secondary) == state(pair.primary)
    assert pair.following.last == pair.primary.oplog.last
