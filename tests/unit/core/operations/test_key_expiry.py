"""Keys that expire: after their TTL, or with the session that wrote them."""

from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.json_node import node as node


def test_a_stopped_node_removes_no_keys(node: MemoryNode) -> None:
    page = node.page("board", session="secret")
    page.call("set", key="a", value=1, ephemeral=True)
    page.call("set", key="b", value=1, ttl_ms=500)
    node.core.stop()
    assert node.timers() == []


def test_a_key_expires_after_its_ttl_unless_a_plain_set_replaces_it(node: MemoryNode) -> None:
    page = node.page("board")
    page.call("watch", patterns=["*"])
    page.call("set", key="short", value=1, ttl_ms=500)
    page.call("set", key="kept", value=1, ttl_ms=500)
    page.call("set", key="kept", value=2)
    version = page.call("increment", key="short")["version"]
    page.call("set", key="short", value=3, if_version=version, keep_ttl=True)
    page.changes()
    node.clock.advance(0.4)
    assert page.changes() == []
    node.clock.advance(0.2)
    assert page.changes() == [{"key": "short", "removed": True, "reason": "expired"}]
    assert page.call("get", key="kept")["value"] == 2


def test_ephemeral_keys_end_with_their_session(node: MemoryNode) -> None:
    watcher = node.page("board")
    watcher.call("watch", patterns=["online/*"])
    page = node.page("board", session="secret")
    page.call("set", key="online/1", value="Ann", ephemeral=True)
    watcher.changes()
    page.close()
    node.clock.advance(3.0)
    page = node.page("board", session="secret")
    node.clock.advance(10.0)
    assert watcher.changes() == []
    page.close()
    node.clock.advance(10.0)
    assert watcher.changes() == [{"key": "online/1", "removed": True, "reason": "expired"}]


def test_lifetimes_survive_increments_and_restores_but_not_a_classic_set(node: MemoryNode) -> None:
    page = node.page("board", session="secret")
    page.call("set", key="present", value=1, ephemeral=True)
    for key in ("untouched", "counted", "set", "anew"):
        page.call("set", key=key, value=1, ttl_ms=20_000)
    node.admin("use-db board tok", "increment counted", "set set 2", "remove anew", "set anew 1")
    other = MemoryNode()
    restore(other.admin(), backup(node, "board"))
    assert len(other.page("board").call("get", pattern="*")["entries"]) == 5
    page.close()
    for one in (node, other):
        one.clock.advance(30.0)
        left = one.page("board").call("get", pattern="*")["entries"]
        assert [entry["key"] for entry in left] == ["anew", "set"]


def test_the_right_to_increment_does_not_allow_setting_a_lifetime(node: MemoryNode) -> None:
    node.admin("use-db board tok", "set-permissions all ri *")
    page = node.page("board", session="secret")
    assert kind(page.call("increment", key="votes", ttl_ms=1)) == "forbidden"
    assert kind(page.call("increment", key="votes", ephemeral=True)) == "forbidden"


def test_a_renewal_overwrites_nothing(node: MemoryNode) -> None:
    page = node.page("board", session="secret")
    page.call("set", key="own", value="kept", ephemeral=True)
    node.page("board", session="other").call("set", key="taken", value="kept", ephemeral=True)
    for key, value in (("own", "kept"), ("taken", "kept"), ("gone", "old")):
        response = page.call("set", key=key, value="old", ephemeral=True, renew=True)
        assert ("version" in response, page.call("get", key=key)["value"]) == (
            key != "taken",
            value,
        )


def test_a_key_rewritten_while_its_session_is_being_ended_is_kept() -> None:
    """The client can reconnect while the request to end its session waits for a primary."""
    node = MemoryNode()
    node.admin("create-db d t")
    database = node.core.catalogue.by_name[b"d"]
    page = node.page("d", "t", session="s")
    for key in ("again", "before"):
        page.call("set", key=key, value=1, ephemeral=True)
    (owner,), index = database.lifetimes.by_owner, node.oplog.last.index
    node.page("d", "t", session="s").call("set", key="again", value=2, ephemeral=True)
    node.core.expiry.end_owner(database, owner, index)
    node.settle()
    assert (database.value(b"again"), database.value(b"before")) == (b"2", None)
