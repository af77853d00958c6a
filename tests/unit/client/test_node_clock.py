"""Corrections of the device's clock, and sleep, do not mislead the Python client."""

import json
from typing import Any

import pytest
from msgspec import Raw

from nuntwist import client
from nuntwist.client.connection import TICK_SECONDS
from nuntwist.client.generated_keys import split_key
from nuntwist.client.node_clock import NodeClock
from nuntwist.client.requests import REPEAT_SECONDS, PendingRequest, RequestKind
from tests.support.memory_nodes.memory_client import MemoryDatabase
from tests.support.memory_nodes.rules import Site, token_of

DAY = 86_400.0
RULES = """
[auth]
anonymous = "600/hour"
[keys."notes/{id}"]
list = "anyone"
write = "anyone"
[keys."online/{id}"]
list = "anyone"
write = "anyone"
ephemeral = true
"""
steps = pytest.mark.parametrize("step", [DAY, -DAY])


class Device(MemoryDatabase):
    """A client whose clocks can differ from the node's."""

    def __init__(self, **settings: Any) -> None:
        self.site = Site(RULES)
        super().__init__(self.site.node, "d", **{"token": "t", **settings})

    @property
    def node_ms(self) -> float:
        return float(self.site.node.clock.wall() * 1000)

    def sleep(self, seconds: float) -> None:
        """Let time pass, which the steady clock does not count."""
        self.driver.steady_offset -= seconds
        self.site.node.clock.advance(seconds)

    def sent(self, method: str) -> list[dict[str, Any]]:
        requests = [json.loads(text) for text in self.driver.sent]
        return [request["params"] for request in requests if request["method"] == method]


@steps
def test_a_correction_changes_neither_the_time_nor_the_keys(step: float) -> None:
    db = Device()
    db.driver.wall_offset += step
    assert db.now() == pytest.approx(db.node_ms, abs=2)
    _, time = split_key(db.add("notes/", 1).encode())
    assert time == pytest.approx(db.node_ms, abs=2)


@steps
def test_the_time_is_right_offline_after_a_correction_and_a_sleep(step: float) -> None:
    db = Device()
    db.driver.wall_offset += step
    db.driver.run(TICK_SECONDS + 1)
    db.driver.cut()
    db.sleep(600)
    assert db.now() == pytest.approx(db.node_ms, abs=2)


def test_before_the_first_login_the_time_is_that_of_the_device() -> None:
    clock = NodeClock(wall=lambda: DAY, steady=lambda: 7.0)
    assert (clock.now(), clock.has_diverged) == (DAY * 1000, False)


def test_the_first_key_after_a_sleep_has_the_time_of_the_node() -> None:
    db = Device()
    db.sleep(3)
    _, time = split_key(db.add("notes/", 1).encode())
    assert time == pytest.approx(db.node_ms, abs=2)
    assert db.now() == pytest.approx(db.node_ms, abs=2)


def test_a_small_correction_sends_nothing() -> None:
    db = Device()
    db.driver.wall_offset += 0.9
    db.driver.run(2 * TICK_SECONDS)
    assert len(db.sent("login")) == 1


@pytest.mark.parametrize("token", ["t", None, token_of("ann")], ids=["database", "none", "signed"])
def test_asking_for_the_time_does_not_disturb_the_session(token: str | None) -> None:
    statuses: list[client.Status] = []
    db = Device(token=token, on_status=statuses.append)
    db.set("online/1", True, ephemeral=True)
    notes = db.watch("notes/*")
    assert notes.next(1) == {}
    db.driver.wall_offset += DAY
    db.driver.run(4 * TICK_SECONDS)
    assert len(db.sent("login")) == 2
    db.set("notes/1", 1)
    assert notes.next(1) == {"notes/1": 1}
    assert db.site.value("online/1") is True
    assert statuses == ["online"]


def test_a_refused_request_for_the_time_is_not_repeated() -> None:
    db = Device()
    db.driver.wall_offset += DAY
    db.driver.connection._accepted_token = "wrong"
    db.driver.run(4 * TICK_SECONDS)
    db.set("notes/1", 1)
    assert len(db.sent("login")) == 2
    assert db.now() == pytest.approx(db.node_ms, abs=2)


@steps
def test_an_ephemeral_key_is_restored_with_the_rest_of_its_time(step: float) -> None:
    db = Device()
    db.set("online/1", True, ephemeral=True, ttl_ms=60_000)
    expires = db.expires_at("online/1")
    db.driver.cut()
    db.driver.run(1)
    db.driver.wall_offset += step
    db.sleep(20)
    assert db.site.value("online/1") is None
    db.driver.is_cut = False
    assert db.expires_at("online/1") == pytest.approx(expires, abs=100)


def test_a_correction_does_not_hide_the_age_of_a_retried_write() -> None:
    db = Device()
    params = {"key": "notes/1", "value": Raw(b"1")}
    db.driver.connection.submit(PendingRequest("set", params, RequestKind.WRITE, lambda _: None))
    db.driver.cut()
    db.driver.wall_offset -= DAY
    db.site.node.clock.advance(2 * REPEAT_SECONDS)
    db.driver.is_cut = False
    db.driver.run(2)
    assert db.sent("set")[-1]["age_ms"] >= 2 * REPEAT_SECONDS * 1000


def test_a_correction_does_not_end_an_update() -> None:
    db = Device()

    def change(value: int) -> int:
        db.driver.wall_offset += DAY
        return value + 1

    assert db.update("notes/1", change, default=0) == 1
