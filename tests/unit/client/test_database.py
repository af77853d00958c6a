"""The reads and writes of the Python client, on an in-memory node."""

import inspect
import subprocess
import sys
from dataclasses import dataclass
from typing import Any
from unittest.mock import Mock

import pytest

from nuntwist import client
from nuntwist.client import REMOVE, Versioned, admin, database, requests, twisted
from nuntwist.client.settings import websocket_url
from nuntwist.errors import ErrorKind
from nuntwist.model.database import RESERVED_NAMES
from nuntwist.testing import PASSWORD, USER, MemoryNode
from tests.support.memory_nodes.json_node import node
from tests.support.memory_nodes.memory_client import MemoryDatabase, memory_admin

__all__ = ["node"]


@dataclass
class Card:
    text: str
    votes: int = 0


@pytest.fixture
def db(node: MemoryNode) -> MemoryDatabase:
    return MemoryDatabase(node)


@pytest.mark.parametrize("value", [None, 0, "", "a; b\n", "1", 2**70, [1.5, None], {"é": {}}])
def test_a_value_comes_back_as_it_was(db: MemoryDatabase, value: object) -> None:
    version = db.set("k", value)
    assert (db.get("k"), db.get_versioned("k")) == (value, Versioned(value, version))
    db.remove("k")
    assert (db.get("k"), db.get_versioned("k")) == (None, None)


@pytest.mark.parametrize("value", [float("nan"), {"a": [float("inf")]}, object(), "\ud800"])
def test_what_json_cannot_hold_is_refused_before_it_is_sent(db: MemoryDatabase, value: Any) -> None:
    sent = len(db.driver.sent)
    with pytest.raises(client.Invalid, match="not a JSON value"):
        db.set("k", value)
    assert len(db.driver.sent) == sent


def test_an_inherited_connection_does_not_reconnect_although_its_timers_run(
    db: MemoryDatabase,
) -> None:
    """That happens under gevent, and the login would close the connection of the parent."""
    opened: list[str] = []
    db.driver.cut()
    db.driver.open = opened.append  # type: ignore[assignment]  # It records the attempts.
    db.driver.connection.mark_inherited()
    db.driver.run(30)
    assert (db.status, opened) == ("closed", [])


def test_a_request_that_cannot_be_sent_uses_no_sequence_number(db: MemoryDatabase) -> None:
    with pytest.raises(client.TooLarge):
        db.set("k", "x" * (2 << 20))
    with pytest.raises(client.Invalid):
        db.set("\ud800", 1)
    assert (db.increment("n"), db.status) == (1, "online")
    assert b'"once":1,' in db.driver.sent[-1]


def test_the_type_option_decodes_values_and_refuses_mismatches(db: MemoryDatabase) -> None:
    db.set_many({"cards/1": Card("milk"), "other": 1})
    assert db.get("cards/1", type=Card) == Card("milk")
    assert db.query("cards/*", type=Card) == {"cards/1": Card("milk")}
    with pytest.raises(client.Invalid, match="the value of other has the wrong type"):
        db.get("other", type=Card)


def test_each_kind_of_error_has_its_exception(db: MemoryDatabase) -> None:
    classes = [getattr(client, name) for name in client.__all__]
    assert {getattr(one, "kind", "") for one in classes} >= {kind.value for kind in ErrorKind}
    version = db.set("k", 1)
    with pytest.raises(client.Conflict) as caught:
        db.transaction([{"key": "a", "value": 1}, {"key": "k", "value": 2, "if_exists": False}])
    assert caught.value.data.items() >= {"index": 1, "value": 1, "version": version}.items()
    assert db.get("a") is None


def test_merge_increment_and_transaction_apply_their_changes(db: MemoryDatabase) -> None:
    db.set("o", {"a": 1, "b": 2})
    db.merge("o", {"a": None, "c": 3})
    done = db.transaction([{"op": "increment", "key": "n", "by": 5}, {"key": "x", "value": None}])
    assert (db.get("o"), done.values, db.increment("n", -1)) == ({"b": 2, "c": 3}, [5], 4)
    assert db.get_versioned("x") == Versioned(None, done.version)


def test_a_query_pages_through_all_keys_up_to_its_limit(
    db: MemoryDatabase,
) -> None:
    db.set_many((f"k/{n:04}", n) for n in range(2_100))
    db.set_many({f"big/{n}": "x" * 200_000 for n in range(4)})
    assert list(db.query("k/*").values()) == list(range(2_100))
    first = db.query("big/*", limit=3)
    assert (len(first), list(db.query("big/*", after=first.next))) == (3, ["big/3"])
    assert list(db.query("k/*", order_by=".", from_=5, to=7, reverse=True).values()) == [7, 6, 5]
    assert db.query("*", shallow=True).prefixes == {"big/": 4, "k/": 2_100}
    assert (db.count("k/*", order_by=".", equal=None), db.count("k/*")) == (0, 2_100)
    assert (db.remove_matching("k/*"), db.count("k/*")) == (2_100, 0)


def test_set_many_names_the_key_that_was_refused(db: MemoryDatabase) -> None:
    with pytest.raises(client.Invalid) as caught:
        db.set_many({"a": 1, "b c": 2, "d e": 3})
    assert (caught.value.data["key"], db.get("a")) == ("b c", 1)


def test_added_keys_sort_by_their_calls(db: MemoryDatabase) -> None:
    keys = [db.add("log/", n) for n in range(20)]
    assert list(db.query("log/*").items()) == list(zip(keys, range(20), strict=True))


@pytest.mark.parametrize("padding", ["", "x" * 100_000])
def test_an_update_runs_again_if_another_writer_was_faster(node: MemoryNode, padding: str) -> None:
    db, other, seen = MemoryDatabase(node), MemoryDatabase(node), []
    db.set("c", Card(padding), ttl_ms=1_000)

    def vote(card: Card) -> Card:
        if not seen:
            other.merge("c", {"votes": 10})
        seen.append(card.votes)
        return Card(card.text, card.votes + 1)

    assert (db.update("c", vote, type=Card), seen) == (Card(padding, 11), [0, 10])
    db.driver.run(2.0)
    assert db.get("c") is None


def test_an_update_of_a_missing_key_gets_none_or_the_default(db: MemoryDatabase) -> None:
    with pytest.raises(client.NotFound):
        db.update("c", lambda card: card, type=Card)
    assert db.update("c", lambda value: REMOVE if value is None else 1) is None
    assert db.update("c", lambda card: Card(card.text, 1), type=Card, default=Card("a"))
    assert (db.update("c", lambda _: None), db.get("c", type=Card)) == (None, Card("a", 1))
    with pytest.raises(ZeroDivisionError):
        db.update("c", lambda _: 1 / 0)
    assert (db.update("c", lambda _: REMOVE), db.get("c")) == (None, None)


def test_an_update_that_always_conflicts_times_out(node: MemoryNode) -> None:
    db, other = MemoryDatabase(node), MemoryDatabase(node)

    def lose(_: object) -> int:
        node.clock.advance(1.0)
        return other.increment("n")

    with pytest.raises(client.Timeout):
        db.update("n", lose, timeout=3.5)
    assert db.get("n") == 4


def test_a_write_that_times_out_offline_is_never_sent(db: MemoryDatabase) -> None:
    db.driver.cut()
    with pytest.raises(client.Timeout, match="cut"):
        db.set("a", 1, timeout=1)
    with pytest.raises(client.Timeout):
        db.set_many({"b": 1, "c": 1}, timeout=1)
    db.driver.is_cut = False
    assert db.query("*", timeout=30) == {}


def test_a_write_that_times_out_after_it_was_sent_may_have_been_applied(db: MemoryDatabase) -> None:
    db.driver.soon(lambda: setattr(db.driver.connection, "received", lambda _: None))
    with pytest.raises(client.WriteTimeout):
        db.increment("n", timeout=1)
    with pytest.raises(client.Timeout):
        db.get("n", timeout=1)
    del db.driver.connection.received
    assert db.increment("n") == 2


def test_the_queue_of_requests_has_a_limit(
    db: MemoryDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(requests, "MAX_WAITING", 3)
    with pytest.raises(client.TooLarge, match="d: 3 requests are already pending"):
        db.set_many(dict.fromkeys("abcd", 1))


def test_ephemeral_keys_return_after_a_long_outage_and_end_with_the_session(
    node: MemoryNode,
) -> None:
    db, other = MemoryDatabase(node), MemoryDatabase(node)
    db.set_many({"on/1": {"a": 1}, "on/2": 1, "on/3": 1, "on/4": 1}, ephemeral=True)
    db.merge("on/1", {"b": 2})
    db.increment("on/2")
    db.remove_matching("on/3*")
    db.set("on/4", "lasting")
    db.set("on/5", {"a": 1})
    db.merge("on/5", {"b": 2}, ephemeral=True)
    db.driver.cut()
    db.driver.run(8.0)
    assert other.query("on/*") == {"on/4": "lasting"}
    db.driver.is_cut = False
    both = {"a": 1, "b": 2}
    assert db.query("on/*", timeout=30) == {
        "on/1": both,
        "on/2": 2,
        "on/4": "lasting",
        "on/5": both,
    }
    db.close()
    assert other.query("on/*") == {"on/4": "lasting"}
    with pytest.raises(client.Closed):
        db.get("k")


def test_a_refused_login_is_raised_by_connect(node: MemoryNode) -> None:
    with pytest.raises(client.Unauthorized):
        MemoryDatabase(node, token="wrong")
    with pytest.raises(client.Unauthorized):
        MemoryDatabase(node, token=None, get_token=lambda: "wrong")
    with pytest.raises(client.NotFound):
        MemoryDatabase(node, "other")


@pytest.mark.parametrize("name", sorted(name.decode() for name in RESERVED_NAMES))
def test_a_user_with_a_reserved_name_changes_no_permissions(node: MemoryNode, name: str) -> None:
    boss = memory_admin(node)
    boss.create_database("shop", "secret")
    with pytest.raises(client.Invalid, match="no user can be called"):
        boss.create_user("shop", name, "hers", "r a")
    # A permission list would forbid this write.
    MemoryDatabase(node, "shop", token="secret").set("b", 1)


def test_an_admin_manages_databases_and_users(node: MemoryNode) -> None:
    boss = memory_admin(node)
    boss.create_database("shop", "secret")
    boss.create_user("shop", "ann", "hers", "rw a/*")
    with pytest.raises(client.Invalid):
        boss.create_user("shop", "bob", "his", "nonsense")
    with pytest.raises(client.Invalid):
        boss.create_database("two words", "newer")
    assert (list(boss.databases()), boss.users("shop")) == (["board", "shop"], ["ann"])
    ann = MemoryDatabase(node, "shop", user="ann", token="hers")
    ann.set("a/1", 1)
    boss.set_permissions("shop", "ann", "r a/*")
    with pytest.raises(client.Forbidden):
        ann.set("a/1", 2)
    assert (ann.user, MemoryDatabase(node, "shop", user=USER, token=PASSWORD).get("a/1")) == (
        "ann",
        1,
    )
    boss.drop_user("shop", "ann")
    assert boss.users("shop") == []
    boss.drop_database("shop")
    with pytest.raises(client.NotFound):
        boss.drop_database("shop")
    assert boss.status()["state"] == "primary"
    with pytest.raises(client.Unauthorized):
        memory_admin(node, "wrong").databases()


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("http://a:1", "ws://a:1/v1/ws"),
        ("https://a/db/", "wss://a/db/v1/ws"),
        ("wss://[::1]:2/v1/ws", "wss://[::1]:2/v1/ws"),
    ],
)
def test_a_node_url_maps_to_its_websocket_url(url: str, expected: str) -> None:
    assert websocket_url(url) == expected


@pytest.mark.parametrize(
    "url", ["a:1", "ftp://a", "http://", "http://a:x", "http://a..b", "http://u:pw@a", []]
)
def test_a_wrong_url_is_refused_at_once(url: Any) -> None:
    with pytest.raises(client.Invalid) as caught:
        client.connect(url, "board")
    assert "pw" not in str(caught.value)


@pytest.mark.parametrize("adapter", [client, twisted])
def test_the_adapters_have_the_same_names(adapter: Any) -> None:
    def names(cls: type) -> set[str]:
        return {name for name, _ in inspect.getmembers(cls) if name[0] != "_"} - {"start"}

    assert names(adapter.Database) == names(database.Database)
    assert names(adapter.Admin) == names(admin.Admin)


def test_the_client_imports_neither_twisted_nor_the_server() -> None:
    code = "import sys, nuntwist.client.asyncio; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True).stdout
    parts = {".".join(name.split(".")[:2]) for name in loaded.split()}
    shared = {name for name in loaded.split() if name.startswith("nuntwist.base.")}
    assert shared == {f"nuntwist.base.{name}" for name in ("addresses", "text", "tls", "version")}
    assert {part for part in parts if part.startswith(("nuntwist.", "twisted", "autobahn"))} == {
        "nuntwist.base",
        "nuntwist.client",
        "nuntwist.local_password",
    }


def test_a_write_sent_before_a_refused_login_has_an_unknown_outcome(node: MemoryNode) -> None:
    node.admin("use-db board tok", "create-user ann own", "set-permissions ann rwix *")
    db = MemoryDatabase(node, user="ann", token="own")
    connection = db.driver.connection
    outcomes: list[Any] = []
    write = ("increment", {"key": "n"}, requests.RequestKind.WRITE, outcomes.append)
    connection.submit(requests.PendingRequest(*write))
    db.driver.cut()
    connection.submit(requests.PendingRequest(*write))
    db.driver.run()
    node.admin("use-db board tok", "drop-user ann")
    db.driver.is_cut = False
    db.driver.run(2)
    assert MemoryDatabase(node).get("n") == 1
    assert [type(outcome) for outcome in outcomes] == [client.OutcomeUnknown, client.Unauthorized]


def test_an_argument_of_the_wrong_type_does_not_reach_the_core(db: Any) -> None:
    with pytest.raises(client.Invalid, match="`timeout` takes float or None, not str"):
        db.set("k", 1, timeout="5")
    with pytest.raises(client.Invalid, match="`key` takes str, not list"):
        db.update(["k"], lambda _: 1)
    assert db.get("k") is None


def test_an_error_does_not_show_a_secret(node: MemoryNode) -> None:
    with pytest.raises(client.Unauthorized) as token:
        MemoryDatabase(node, token=b"secret")
    with pytest.raises(client.Invalid) as url:
        websocket_url("redis://ann:secret@host")
    assert "secret" not in f"{token.value} {url.value}"


def test_an_update_that_modifies_its_value_must_return_it(db: MemoryDatabase) -> None:
    db.set("c", {"votes": 1})
    for key in ("c", "missing"):
        for change in (lambda card: card.update(votes=3), lambda card: card.pop("votes")):
            with pytest.raises(client.Invalid, match="return"):
                db.update(key, change, default={"votes": 0})
    assert db.query("*") == {"c": {"votes": 1}}


def test_the_admin_replaces_a_token_and_ends_its_sessions(node: MemoryNode) -> None:
    back_end = node.page("board")
    memory_admin(node).set_token("board", "newer")
    close_frame = 8
    assert close_frame in dict(back_end.received_frames())
    MemoryDatabase(node, "board", token="newer").set("a", 1)
    with pytest.raises(client.Unauthorized):
        MemoryDatabase(node, "board", token="tok")


def test_only_a_read_that_is_alone_in_flight_is_flushed_at_once(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    db = MemoryDatabase(node)
    flush = Mock()
    monkeypatch.setattr(db.driver, "flush", flush)
    db.set("a", 1)
    flush.assert_not_called()
    for _ in range(3):
        read = requests.PendingRequest("get", {"key": "a"}, requests.RequestKind.READ, Mock())
        db.driver.connection.submit(read)
    flush.assert_called_once()
