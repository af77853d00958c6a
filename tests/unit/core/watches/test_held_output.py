"""A client whose output waits for the log does not count as a slow reader."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

from nuntwist.core.protocol.calls.requests import Concern
from nuntwist.core.sessions.output import BEHIND
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.memory_nodes.faulty import LateOplog
from tests.support.memory_sets.memory_set import MemorySet

ROWS = [f"rows/{number}" for number in range(30)]
STEP_SECONDS = 0.001


@dataclass
class Site:
    """A database whose writes become visible five steps after they were made.

    :ivar watcher: a back end that watches all keys, and reads at once.
    """

    node: MemoryNode
    step: Callable[[], None]

    def __post_init__(self) -> None:
        self.node.admin("create-db board tok")
        self.run(100)
        self.watcher = self.connect("a" * 32)
        self.other = self.connect("b" * 32)
        self.watcher.call("watch", patterns=["*"])
        self.run(100)
        self.watcher.messages()
        self.requests = 0

    def connect(self, session: str) -> PageConnection:
        page = self.node.page("board", "tok", session=session)
        self.run(100)
        return page

    def run(self, steps: int) -> None:
        for _ in range(steps):
            self.step()

    def send(self, page: PageConnection, method: str, **params: Any) -> None:
        """Send a request in a read of its own. Its id is its key, with a number."""
        self.requests += 1
        request = {"jsonrpc": "2.0", "id": f"{params['key']} {self.requests}", "method": method}
        page.send(json.dumps(request | {"params": params}))

    def write_rows(self, page: PageConnection) -> None:
        for key in ROWS:
            self.send(page, "set", key=key, value="x" * 10_000)


def with_slow_flush() -> Site:
    oplog = LateOplog()
    node = MemoryNode(oplog)
    oplog.hold()
    ends = [oplog.durable] * 5

    def step() -> None:
        ends.append(oplog.last.index)
        oplog.flush(ends.pop(0) - oplog.durable)
        node.clock.advance(STEP_SECONDS)

    return Site(node, step)


def with_majority() -> Site:
    members = MemorySet(concern=Concern(True, 5_000))
    members.run(5)
    members.delay = 2.5 * STEP_SECONDS
    return Site(members.nodes[members.primary()], lambda: members.run(STEP_SECONDS))


@pytest.fixture(params=[with_slow_flush, with_majority])
def site(request: pytest.FixtureRequest) -> Site:
    return request.param()


def published(messages: list[Any]) -> list[Any]:
    return [one["params"]["value"] for one in messages if one.get("method") == "message"]


def acknowledged_rows(messages: list[Any]) -> list[str]:
    """Return the keys of the responses, and check that each follows its change and a position."""
    pending: set[str] = set()
    applied: set[str] = set()
    acknowledged = []
    for message in messages:
        if message.get("method") == "changes":
            pending |= {change["key"] for change in message["params"]["changes"]}
            if "position" in message["params"]:
                applied |= pending
        elif "result" in message:
            acknowledged.append(message["id"].split()[0])
            assert acknowledged[-1] in applied
    return acknowledged


def test_no_message_is_dropped_behind_a_burst(site: Site) -> None:
    site.write_rows(site.other)
    for number in range(10):
        site.send(site.other, "publish", key="cursor", value=number)
    site.run(300)
    assert published(site.watcher.messages()) == list(range(10))


def test_no_response_overtakes_its_change(site: Site) -> None:
    site.write_rows(site.watcher)
    site.run(300)
    assert acknowledged_rows(site.watcher.messages()) == ROWS


def test_steady_messages_starve_neither_the_changes_nor_the_responses(site: Site) -> None:
    site.write_rows(site.watcher)
    for number in range(300):
        site.send(site.other, "set", key="clock", value=number)
        site.send(site.other, "publish", key="cursor", value=number)
        site.step()
    messages = site.watcher.messages()
    assert acknowledged_rows(messages) == ROWS
    site.run(100)
    assert published(messages + site.watcher.messages()) == list(range(300))


def test_parked_responses_drop_no_message(site: Site) -> None:
    site.write_rows(site.watcher)
    for _ in range(600):
        site.send(site.watcher, "set", key="k" * 90, value=1)
    output = site.watcher.protocol.session.output
    assert sum(len(item.data) for item in output.items if item.kind == "parked") > BEHIND
    site.send(site.other, "publish", key="cursor", value=1)
    site.run(300)
    messages = site.watcher.messages()
    assert (published(messages), len(acknowledged_rows(messages))) == ([1], len(ROWS) + 600)


def test_a_client_with_a_full_socket_still_loses_messages(site: Site) -> None:
    site.watcher.protocol.pauseProducing()
    site.send(site.other, "publish", key="cursor", value=1)
    site.run(100)
    site.watcher.protocol.resumeProducing()
    site.send(site.other, "publish", key="cursor", value=2)
    site.run(100)
    assert published(site.watcher.messages()) == [2]
