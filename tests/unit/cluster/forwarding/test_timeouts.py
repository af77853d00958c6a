"""The timeout that a connection names in its write concern counts from a request's arrival."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import pytest

from nuntwist.cluster.forwarding.requests import Forward
from nuntwist.testing import LineConnection
from tests.support.memory_nodes.plugins import Validator, set_with
from tests.support.memory_sets.all_roles import KINDS, PRIMARY, ROLES, AllRoles
from tests.support.memory_sets.forwarding_set import at, formed, forwarder, responses
from tests.support.memory_sets.memory_set import MemorySet

CONCERN = "write-concern majority 200"
UNKNOWN = "error outcome unknown: write concern not met in 200 ms \n"
REFUSED = "error unavailable: the write could not start within 200 ms, and was not applied \n"


def hurried(nodes: MemorySet, me: int = 2, use: str = "use-db d t") -> LineConnection:
    line = at(nodes, me, use)
    assert line.ask(CONCERN) == "ok \n"
    return line


@contextmanager
def late_primary(nodes: MemorySet) -> Iterator[None]:
    """Make the primary run forwarded requests only at the end of the block."""
    handlers = nodes.members[1].peers.handlers
    handle = handlers[Forward]
    held: list[Any] = []
    handlers[Forward] = lambda *arguments: held.append(arguments)
    yield
    handlers[Forward] = handle
    for arguments in held:
        handle(*arguments)
    nodes.run(0.1)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("role", ROLES)
def test_every_role_responds_in_time_while_the_primary_is_silent(kind: str, role: str) -> None:
    nodes = AllRoles(kind, role)
    nodes.admin(PRIMARY, "create-db d tok")
    page = nodes.page()
    nodes.run(0.5)
    page.call("login", database="d", token="tok")
    page.call("command", text=CONCERN)
    page.call("set", key="n", value=0)
    nodes.run(0.5)
    page.messages()
    nodes._isolate()
    page.send(json.dumps({"id": 0, "method": "increment", "params": {"key": "n"}}))
    nodes.run(0.19)
    assert page.messages() == []
    nodes.run(0.02)
    assert page.messages()[0]["error"]["data"]["kind"] == "outcome_unknown"


@pytest.mark.parametrize("me", [1, 2])
def test_pipelined_writes_do_not_wait_one_after_another(me: int) -> None:
    nodes = formed()
    line = hurried(nodes, me)
    nodes.isolate(1)
    received = responses(nodes, line, "set a 1\nuse-db d t\nset b 1\nset b 2", 0.21)
    assert received == UNKNOWN + "ok \n" + REFUSED * 2
    assert at(nodes, me).ask("get b") == "value <Empty>\nok \n"


def test_a_late_write_runs_once_and_before_the_next_and_a_refused_one_never() -> None:
    nodes = formed()
    line = hurried(nodes)
    with late_primary(nodes):
        assert responses(nodes, line, "set n 1", 0.1) == ""
        assert responses(nodes, line, "increment n 10", 0.19) == UNKNOWN
        nodes.run(0.02)
        assert line.received() == REFUSED
        line.send("increment n 100")
    assert line.received() == "ok \n"
    assert responses(nodes, line, "get n", 1.0) == "value 101\nok \n"
    assert forwarder(nodes, 2).pending == 0


def test_a_write_that_the_late_primary_has_not_run_is_not_sent_again() -> None:
    def take_time(_: object) -> None:
        nodes.clock.now += 0.05

    nodes = set_with(lambda me: [Validator(take_time)])
    line = hurried(nodes, use="use-db d tok")
    assert responses(nodes, line, "set n 0") == "ok \n"
    with late_primary(nodes):
        assert responses(nodes, line, "increment n 1\nincrement n 10", 0.21) == UNKNOWN * 2
    nodes.run(1.0)
    assert line.received() == ""
    assert line.ask("get n") == "value 1\nok \n"


@pytest.mark.parametrize("me", [2, 3])
def test_the_default_waits_for_the_next_primary_which_gets_no_expired_write(me: int) -> None:
    nodes = formed()
    line = hurried(nodes, me)
    patient = at(nodes, me)
    nodes.isolate(1)
    patient.send("increment n 1")
    assert responses(nodes, line, "increment n 10", 0.21) == UNKNOWN
    nodes.run(10.0)
    assert (patient.received(), line.received()) == ("ok \n", "")
    assert responses(nodes, line, "increment n 100\nget n") == "ok \nvalue 101\nok \n"


def test_without_a_primary_a_write_is_refused_and_never_runs() -> None:
    nodes = formed()
    line = hurried(nodes)
    nodes.kill(1)
    nodes.kill(3)
    nodes.run(3.0)
    assert responses(nodes, line, "set a 1", 0.21) == REFUSED
    nodes.restart(3)
    nodes.run(5.0)
    assert responses(nodes, line, "set b 1\nget a") == "ok \nvalue <Empty>\nok \n"


def test_a_write_that_waits_for_room_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = formed()
    pipeline = nodes.nodes[2].node.core.pipeline
    monkeypatch.setattr(pipeline, "limits", replace(pipeline.limits, all_forwards=1))
    line = hurried(nodes)
    with late_primary(nodes):
        at(nodes, 2).send("set a 1")
        assert responses(nodes, line, "set a 2", 0.21) == REFUSED
    assert line.ask("get a") == "value 1\nok \n"


def test_no_timer_keeps_a_closed_session_in_memory() -> None:
    nodes = formed()
    line = hurried(nodes)
    with late_primary(nodes):
        line.send("set a 1")
        line.close()
        assert not forwarder(nodes, 2)._deadlines


@pytest.mark.parametrize("me", [1, 2])
def test_a_long_pipeline_succeeds_while_its_writes_complete(
    me: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = formed()
    pipeline = nodes.nodes[me].node.core.pipeline
    monkeypatch.setattr(pipeline, "limits", replace(pipeline.limits, forwards=2))
    line = hurried(nodes, me)
    nodes.delay = 0.02
    assert responses(nodes, line, "\n".join(["set a 1"] * 20), 2.0) == "ok \n" * 20


def test_a_late_retry_is_not_told_that_it_never_runs() -> None:
    nodes = formed()
    page = nodes.nodes[2].page()
    page.call("login", database="d", token="t", session="s" * 32)
    page.call("command", text=CONCERN)
    with late_primary(nodes):
        for is_retry in (False, True):
            params = {"key": "n", "once": 1, "again": is_retry}
            page.send(json.dumps({"id": 0, "method": "increment", "params": params}))
            nodes.run(0.21)
            assert page.messages()[0]["error"]["data"]["kind"] == "outcome_unknown"
