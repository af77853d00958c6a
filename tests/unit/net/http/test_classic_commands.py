"""A POST with many commands is cut short without a login. With a login, it runs in time slices."""

import pytest

from nuntwist.base.limits import Limits
from nuntwist.core.protocol.classic.encoding import ResponseBody
from nuntwist.core.protocol.framing import AT_ONCE
from nuntwist.net.http.classic_commands import MAX_WITHOUT_LOGIN, NO_LOGIN
from nuntwist.testing import PASSWORD, USER, Connection, MemoryNode
from tests.support.memory_nodes.faulty import LateOplog


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode()
    node.admin("create-db d t").close()
    return node


@pytest.mark.parametrize("first", ["ping", "use-db d wrong", "auth nobody wrong"])
def test_a_post_without_a_login_is_cut_short(node: MemoryNode, first: str) -> None:
    parts = node.post(first + ";ping" * 5_000 + ";use-db d t;set k 1").split(";")
    assert parts[1:] == ["pong\n"] * (MAX_WITHOUT_LOGIN - 1) + [NO_LOGIN.decode()]
    assert node.post("use-db d t;get k") == "empty;value <Empty>\n"
    assert node.core.counters.posts_cut_short == 1


def test_a_post_at_the_limit_needs_no_login(node: MemoryNode) -> None:
    response = node.post("ping;" * MAX_WITHOUT_LOGIN + " ;" * AT_ONCE)
    assert response.split(";") == ["pong\n"] * MAX_WITHOUT_LOGIN


@pytest.mark.parametrize("login", ["use-db d t", f"auth {USER} {PASSWORD}"])
def test_the_last_allowed_command_may_be_the_login(node: MemoryNode, login: str) -> None:
    parts = node.post("ping;" * (MAX_WITHOUT_LOGIN - 1) + login + ";ping" * 5_000).split(";")
    assert parts[MAX_WITHOUT_LOGIN:] == ["pong\n"] * 5_000


def test_responses_that_are_released_together_are_built_in_several_turns(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    oplog = LateOplog()
    node = MemoryNode(oplog)
    node.admin("create-db d t").close()
    node.post("use-db d t;set k " + "x" * AT_ONCE)
    oplog.hold()
    body = b"use-db d t;set j 1" + b";get k" * 5
    client = Connection(node, node.site)
    client.deliver(b"POST / HTTP/1.1\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
    assert client.taken() == b""
    deadlines = []
    build_slice = ResponseBody.build_slice

    def build_slowly(response: ResponseBody) -> None:
        deadlines.append(node.core.pipeline.scheduler.deadline)
        node.clock.now += 2 * Limits().turn_seconds
        build_slice(response)

    monkeypatch.setattr(ResponseBody, "build_slice", build_slowly)
    oplog.flush()
    node.settle()
    node.clock.advance(1.0)
    node.settle()
    responses = [b"empty"] * 2 + [b"value %b\n" % (b"x" * AT_ONCE)] * 5
    assert client.taken().endswith(b"\r\n\r\n" + b";".join(responses))
    assert len(set(deadlines)) >= 5
