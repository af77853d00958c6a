"""The table and the programs of docs/guide/redis.md, against a node in memory."""

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any
from unittest.mock import ANY

import pytest

from nuntwist import client
from nuntwist.testing import MemoryNode
from tests.support.documents import ROOT, blocks, section
from tests.support.memory_nodes.memory_client import MemoryDatabase

GUIDE = ROOT / "docs/guide/redis.md"
PROGRAMS = {code.split()[1]: code for code in blocks(GUIDE, "python")}
ROWS = dict(re.findall(r"(?m)^\| `?(.+?)`? \| `(.+?)`", section(GUIDE, "Commands")))
STORED = {
    "name": "Ann",
    "visits": 2,
    "users/ann": {"age": 30, "city": "Oslo"},
    "tags/red": True,
    "log/0": "first",
    "scores/ann": 5,
    "scores/ben": 9,
}
GONE = "removed"


class Scene:
    """A node with the guide's function, on which the guide's programs run.

    :ivar db: a connection of the test.
    :ivar program_db: the latest connection of the program.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        names: dict[str, Any] = {}
        exec(PROGRAMS["functions.py"], names)
        self.node = MemoryNode(plugins=[names["app"]])
        self.node.admin("create-db app tok")
        self._monkeypatch = monkeypatch
        self._connections: list[MemoryDatabase] = []
        self.db = self.connect()

    @property
    def program_db(self) -> MemoryDatabase:
        return self._connections[-1]

    def connect(self, *_: object, wait: bool = True, **login: Any) -> MemoryDatabase:
        self._connections.append(MemoryDatabase(self.node, "app", **login))
        return self._connections[-1]

    def wait(self, seconds: int) -> None:
        for _ in range(seconds):
            self.node.clock.advance(1)
            for db in self._connections:
                db.driver.run()

    def run(self, program: str, steps: Iterator[None]) -> None:
        """Run a program. Each of its sleeps runs one of the steps, and the last step ends it."""

        def sleep(_seconds: float) -> None:
            try:
                next(steps)
            except StopIteration:
                raise KeyboardInterrupt from None
            except Exception as error:
                # The program must not catch a failure of the test.
                pytest.fail(repr(error))

        with self._monkeypatch.context() as patch, suppress(KeyboardInterrupt):
            patch.setenv("NUN_URL", "http://node")
            patch.setenv("TOKEN", "tok")
            patch.setattr(client, "connect", self.connect)
            patch.setattr("time.sleep", sleep)
            exec(PROGRAMS[program], {})


@pytest.fixture
def scene(monkeypatch: pytest.MonkeyPatch) -> Scene:
    return Scene(monkeypatch)


def expires_in_a_minute(key: str) -> Callable[[Scene, Any], bool]:
    return lambda scene, _: 59_000 < (scene.db.expires_at(key) or 0) - scene.db.now() <= 60_000


def hears_another_connection(scene: Scene, messages: Any) -> bool:
    scene.connect().publish("alerts/door", "open")
    return bool(messages.next(1).value == "open")


EFFECTS: dict[str, tuple[object, dict[str, object]]] = {
    "GET": ("Ann", {}),
    "MGET": ({"name": "Ann"}, {}),
    "EXISTS": (True, {}),
    "SET": (ANY, {"name": "Ben"}),
    "SET … EX": (expires_in_a_minute("name"), {"name": "Ben"}),
    "SET … NX": (lambda _, error: isinstance(error, client.Conflict), {}),
    "MSET": (None, {"name": "Ben", "city": "Rome"}),
    "DEL": (None, {"name": GONE}),
    "EXPIRE": (expires_in_a_minute("name"), {}),
    "PEXPIRETIME": (lambda scene, time: 0 < time - scene.db.now() <= 5_000, {}),
    "INCRBY": (7, {"visits": 7}),
    "SCAN … MATCH": ({"users/ann": STORED["users/ann"]}, {}),
    "HSET": (ANY, {"users/ann": {"age": 31, "city": "Oslo"}}),
    "HDEL": (ANY, {"users/ann": {"city": "Oslo"}}),
    "SADD": (ANY, {"tags/blue": True}),
    "SCARD": (1, {}),
    "RPUSH": (lambda scene, key: list(scene.db.query("log/*")) == ["log/0", key], ANY),
    "LRANGE": ({"log/0": "first"}, {}),
    "ZADD": (ANY, {"scores/cy": 12}),
    "ZRANGE … REV": (lambda _, scores: list(scores.values()) == [9, 5], {}),
    "MULTI": (ANY, {"city": "Rome", "name": GONE}),
    "WATCH": (4, {"visits": 4}),
    "EVAL": (None, {}),
    "PUBLISH": (None, {}),
    "PSUBSCRIBE": (hears_another_connection, {}),
    "keyspace notifications": (lambda _, views: list(views.next(1)) == ["users/ann"], {}),
}
"""For each row: its result or a check of that result, and the keys that it changes."""


@pytest.mark.parametrize("command", ROWS | EFFECTS)
def test_each_row_of_the_table_does_what_its_command_does(scene: Scene, command: str) -> None:
    db = scene.db
    db.set_many(STORED)
    db.set("code", 1, ttl_ms=5_000)
    before = db.query("*")
    try:
        result = eval(ROWS[command], {"db": db})
    except client.NuntwistError as error:
        result = error
    after = dict.fromkeys(before, GONE) | db.query("*")
    expected, changes = EFFECTS[command]
    assert expected(scene, result) if callable(expected) else result == expected
    assert {key: value for key, value in after.items() if value != before.get(key)} == changes


def test_the_surprises_are_true(scene: Scene) -> None:
    db = scene.db
    with pytest.raises(client.NotFound):
        db.merge("missing", {"a": 1})
    with pytest.raises(client.Conflict):
        db.remove("missing", if_exists=True)
    with pytest.raises(client.Invalid):
        db.set("two words", 1)
    with pytest.raises(client.Invalid):
        db.query("*/name")
    own, other = db.listen("alerts/*"), scene.connect().listen("alerts/*")
    db.publish("alerts/door", "open")
    assert other.next(1).value == "open"
    with pytest.raises(client.Timeout):
        own.next(0.1)


def test_a_standby_takes_over_when_the_leader_is_gone(scene: Scene) -> None:
    leader = scene.connect()
    leader.set("leader", leader.id, if_exists=False, ephemeral=True)

    def steps() -> Iterator[None]:
        yield
        assert scene.db.get("ticks") is None
        leader.driver.cut()
        scene.wait(7)
        yield
        assert scene.db.get_many(["leader", "ticks"]) == {"leader": scene.program_db.id, "ticks": 1}

    scene.run("leader.py", steps())
    assert scene.db.get("leader") is None


def test_a_leader_survives_a_reconnect_but_writes_nothing_after_an_outage(scene: Scene) -> None:
    def steps() -> Iterator[None]:
        first = scene.program_db
        first.driver.connection.lost("cut")
        yield
        assert scene.db.get_many(["leader", "ticks"]) == {"leader": first.id, "ticks": 2}
        first.driver.cut()
        scene.wait(7)
        scene.db.set("leader", "other", if_exists=False)
        first.driver.is_cut = False
        yield
        assert scene.db.get_many(["leader", "ticks"]) == {"leader": "other", "ticks": 2}
        assert first.status == "closed"

    scene.run("leader.py", steps())


def test_a_worker_skips_a_claimed_task_until_its_worker_dies(scene: Scene) -> None:
    for text in ("milk", "tea", "rice"):
        scene.db.add("tasks/", {"text": text})
    other = scene.connect()
    assert other.call("claim")["task"] == {"text": "milk"}

    def steps() -> Iterator[None]:
        assert list(scene.db.query("results/*").values()) == ["TEA", "RICE"]
        other.driver.cut()
        scene.wait(7)
        yield
        assert list(scene.db.query("*").values()) == ["MILK", "TEA", "RICE"]

    scene.run("worker.py", steps())


def test_a_task_that_fails_does_not_block_the_next_one(scene: Scene) -> None:
    scene.db.set_many({"tasks/1": {}, "tasks/2": {"text": "milk"}})
    scene.run("worker.py", iter([]))
    assert scene.db.query("*") == {"results/1": {"error": "KeyError('text')"}, "results/2": "MILK"}


def test_a_worker_releases_the_claim_of_a_task_that_it_cannot_finish(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(db: MemoryDatabase, operations: list[Any]) -> None:
        raise client.TooLarge("the memory of the node is full")

    scene.db.set("tasks/1", {"text": "milk"})
    monkeypatch.setattr(MemoryDatabase, "transaction", refuse)

    def steps() -> Iterator[None]:
        monkeypatch.delattr(MemoryDatabase, "transaction")
        yield
        assert scene.db.query("*") == {"results/1": "MILK"}

    scene.run("worker.py", steps())


def test_a_task_that_runs_twice_keeps_its_first_result(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    scene.db.set("tasks/1", {"text": "milk"})
    transaction = MemoryDatabase.transaction

    def finish_second(db: MemoryDatabase, operations: list[Any]) -> object:
        transaction(scene.db, [*operations[:2], {"key": "results/1", "value": "first"}])
        return transaction(db, operations)

    monkeypatch.setattr(MemoryDatabase, "transaction", finish_second)
    scene.run("worker.py", iter([None]))
    assert scene.db.query("*") == {"results/1": "first"}
