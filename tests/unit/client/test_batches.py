"""``set_many`` combines its writes in transactions, but each key is treated as in a ``set``."""

from collections import Counter
from typing import Any

import pytest
from msgspec import Raw, json

from nuntwist import client
from nuntwist.base.limits import Limits, Quota
from nuntwist.client.calls.batches import submit_batch
from nuntwist.client.requests import MAX_IN_FLIGHT, PendingRequest, RequestKind
from nuntwist.client.waiting import AbortCall
from nuntwist.core.protocol.calls.results import LoggedIn
from nuntwist.plugins import ProposedWrite, Refused
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes import stored_files
from tests.support.memory_nodes.memory_client import MemoryDatabase
from tests.support.memory_nodes.plugins import Validator, node_with, refuse_bad
from tests.support.memory_nodes.rules import QA, Site, token_of

RULES = """
[keys."k/{id}"]
list = "anyone"
write = "anyone"
rate = "70/hour"
"""


def count_writes(write: ProposedWrite) -> None:
    """Add each number to the stored one, which reveals a write that runs twice."""
    refuse_bad(write)
    if write.new is not None:
        write.replace((write.old or 0) + write.new)


@pytest.fixture
def db(monkeypatch: pytest.MonkeyPatch) -> MemoryDatabase:
    """A client that combines writes, because the login does not mention the validator."""
    monkeypatch.setattr(
        "nuntwist.core.operations.logins.LoggedIn",
        lambda single_writes, **fields: LoggedIn(**fields),
    )
    return MemoryDatabase(node_with(Validator(count_writes)), "d")


def ones(count: int) -> dict[str, Any]:
    return {f"k/{number:04}": 1 for number in range(count)}


def methods(db: MemoryDatabase) -> Counter[str]:
    return Counter(json.decode(message)["method"] for message in db.driver.sent)


def begin(db: MemoryDatabase, values: dict[str, Any], outcomes: list[Any]) -> AbortCall:
    batch = [{"key": key, "value": Raw(json.encode(value))} for key, value in values.items()]
    return submit_batch(db.driver.backend, batch, outcomes.append)


@pytest.mark.parametrize(
    ("count", "size", "transactions", "sets"),
    [(63, 1, 0, 63), (64, 1, 1, 0), (1_210, 1, 6, 10), (100, 3_000, 1, 13), (70, 5_000, 0, 70)],
)
def test_many_small_writes_are_combined(
    count: int, size: int, transactions: int, sets: int
) -> None:
    db = MemoryDatabase(node_with(), "d")
    values = dict.fromkeys(ones(count), "x" * size)
    db.set_many(values, ttl_ms=1_000)
    assert (methods(db)["transaction"], methods(db)["set"]) == (transactions, sets)
    assert db.query("k/*") == values
    db.driver.run(2.0)
    assert db.count("k/*") == 0


@pytest.mark.parametrize(("tags", "transactions", "sets"), [(1, 3, 8), (30, 3, 8), (50, 0, 200)])
def test_long_arrays_are_divided_among_requests(tags: int, transactions: int, sets: int) -> None:
    db = MemoryDatabase(node_with(), "d")
    db.set_many({key: {"tags": list(range(tags))} for key in ones(200)})
    assert (methods(db)["transaction"], methods(db)["set"]) == (transactions, sets)


def test_a_validator_sees_the_counts_of_the_earlier_keys() -> None:
    def freeze(write: ProposedWrite) -> None:
        if write.key == "questions/1" and write.old and write.old["votes"]:
            raise Refused("the question has votes")

    db = MemoryDatabase(Site(QA, MemoryNode(plugins=[Validator(freeze)])).node, "d", token="t")
    db.set("questions/1", {"text": "a"})
    votes = {f"votes/1/u{number}": True for number in range(70)}
    with pytest.raises(client.Invalid, match="the question has votes"):
        db.set_many({**votes, "questions/1": {"text": "b"}})


def test_a_file_is_not_moved_to_another_key() -> None:
    site = Site(stored_files.RULES)
    stored_files.attach(site.node, "photos/1", b"one")
    stored_files.attach(site.node, "photos/2", b"two")
    db = MemoryDatabase(site.node, "d", token="t")
    swapped = {"photos/1": db.get("photos/2"), "photos/2": db.get("photos/1")}
    with pytest.raises(client.Invalid, match="a file belongs to one key"):
        db.set_many(swapped | ones(70))


def test_a_transaction_without_room_for_its_retry_is_split(db: MemoryDatabase) -> None:
    db.set_many(ones(100))
    db.driver.connection.requests.message_limit = len(db.driver.sent[-1]) + 10
    db.set_many(ones(100))
    assert (methods(db)["transaction"], methods(db)["set"]) == (1, 100)


def test_a_repeated_key_begins_a_new_transaction(db: MemoryDatabase) -> None:
    db.set_many([*ones(70).items()] * 2)
    assert (set(db.query("k/*").values()), methods(db)["set"]) == ({2}, 0)


@pytest.mark.parametrize(
    ("key", "value"), [("k", "bad"), ("k", "no number"), ("a b", 1), ("$$x", 1), ("\ud800", 1)]
)
def test_a_refused_key_has_the_error_of_a_set(db: MemoryDatabase, key: str, value: Any) -> None:
    with pytest.raises(client.NuntwistError) as alone:
        db.set(key, value)
    with pytest.raises(alone.type) as caught:
        db.set_many({**ones(270), key: value, "later": "bad"})
    assert str(caught.value) == f"{key}: {alone.value}"
    assert caught.value.data == {**alone.value.data, "key": key}
    assert db.query("k/*") == ones(270)


def test_a_quota_is_filled_to_the_last_key() -> None:
    db = MemoryDatabase(node_with(limits=Limits(quota=Quota(keys=50))), "d")
    with pytest.raises(client.TooLarge, match="k/0049"):
        db.set_many(ones(100))
    # The token of the database is a key too.
    assert db.query("k/*") == ones(49)


def test_a_transaction_above_the_message_limit_is_split(db: MemoryDatabase) -> None:
    db.driver.connection.requests.message_limit = 500
    db.set_many(ones(300))
    assert db.query("k/*") == ones(300)


@pytest.mark.parametrize("is_known", [True, False])
def test_the_writes_of_a_visitor_are_judged_one_by_one(is_known: bool) -> None:
    db = MemoryDatabase(Site(RULES).node, "d", token=token_of("ann"))
    db.driver.cut()
    db.driver.connection.requests.is_visitor = is_known
    db.driver.is_cut = False
    with pytest.raises(client.WriteTimeout, match="rate limit"):
        db.set_many(ones(100))
    db.driver.run(60.0)
    assert (db.query("k/*"), methods(db)["transaction"]) == (ones(70), 0)


def test_later_calls_do_not_overtake_a_refused_transaction(db: MemoryDatabase) -> None:
    outcomes: list[Any] = []
    begin(db, {"a": "bad", **ones(100)}, outcomes)
    for method, kind in (("get", RequestKind.READ), ("remove", RequestKind.WRITE)):
        db.driver.backend.submit(PendingRequest(method, {"key": "k/0099"}, kind, outcomes.append))
    assert db.query("k/*") == ones(99)
    assert bytes(outcomes[1].value) == b"1"


@pytest.mark.parametrize("lost_response", [1, 2, 3, 100, 202, 203])
def test_each_write_runs_once_and_in_order_through_a_reconnect(
    db: MemoryDatabase, monkeypatch: pytest.MonkeyPatch, lost_response: int
) -> None:
    connection = db.driver.connection
    receive = connection.received
    responses = []

    def lose_one(text: bytes) -> None:
        responses.append(text)
        if len(responses) == lost_response:
            connection.lost("cut")
        else:
            receive(text)

    monkeypatch.setattr(connection, "received", lose_one)
    values = ones(470)
    with pytest.raises(client.Invalid, match="k/0250"):
        db.set_many({**values, "k/0250": "bad"})
    del values["k/0250"]
    entries = db.driver.node.page("d").call("get", pattern="k/*", limit=1_000)["entries"]
    entries.sort(key=lambda entry: int(entry["version"].partition("-")[0]))
    assert [(entry["key"], entry["value"]) for entry in entries] == list(values.items())


def test_a_transaction_with_an_unknown_outcome_is_not_repeated(db: MemoryDatabase) -> None:
    outcomes: list[Any] = []
    begin(db, ones(100), outcomes)
    error = {"message": "no majority", "data": {"kind": "outcome_unknown"}}
    request_id = json.decode(db.driver.sent[-1])["id"]
    db.driver.connection.received(json.encode({"id": request_id, "error": error}))
    assert db.query("k/*") == ones(100)
    assert (type(outcomes[0]), outcomes[0].data["key"]) == (client.OutcomeUnknown, "k/0000")


def test_a_timeout_withdraws_the_rest_and_frees_the_queue(db: MemoryDatabase) -> None:
    give_up = begin(db, ones(400), [])
    assert isinstance(give_up(), client.WriteTimeout)
    assert db.query("k/*") == ones(200)


def test_a_timeout_withdraws_the_unsent_writes_of_a_split_transaction(db: MemoryDatabase) -> None:
    db.driver.connection.requests.message_limit = 500
    give_up = begin(db, ones(100), [])
    assert isinstance(give_up(), client.WriteTimeout)
    assert db.query("k/*") == ones(MAX_IN_FLIGHT)


def test_combined_ephemeral_keys_return_after_an_outage() -> None:
    db = MemoryDatabase(node_with(), "d")
    db.set_many(ones(70), ephemeral=True)
    db.driver.cut()
    db.driver.run(20.0)
    assert MemoryDatabase(db.driver.node, "d").count("k/*") == 0
    db.driver.is_cut = False
    assert db.query("k/*", timeout=30) == ones(70)
