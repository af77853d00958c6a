"""Helpers for an in-memory node whose work takes simulated time, and for clients that connect to it
from a chosen IP address."""

import json
from collections.abc import Callable
from heapq import heappop
from typing import Any

import pytest
from twisted.internet.address import IPv4Address

from nuntwist.testing import HeapClock, MemoryNode, MemoryTransport, PageConnection, client_frame
from tests.support.memory_nodes.rules import token_of

MS = 0.001


class BusyClock(HeapClock):
    """A simulated clock that :meth:`spend` can advance while the node is working."""

    _spent = 0.0

    def spend(self, seconds: float) -> None:
        self.now += seconds
        self._spent += seconds

    def cpu_seconds(self) -> float:
        return self._spent

    def step(self, until: float) -> None:
        """Run the next timer if it is due by ``until``, or else advance to that time."""
        if self._heap and self._heap[0][0] <= until:
            time, _, function, argument = heappop(self._heap)
            self.now = max(self.now, time)
            function(argument)
        else:
            self.now = max(self.now, until)

    def advance(self, amount: float) -> None:
        until = self.now + amount
        while self.now < until or (self._heap and self._heap[0][0] <= self.now):
            self.step(max(until, self.now))

    def charge(
        self, patch: pytest.MonkeyPatch, owner: Any, name: str, cost: Callable[..., float]
    ) -> None:
        """Make each call of a method take as many seconds as ``cost`` returns for its arguments."""
        original = getattr(owner, name)

        def slow(*arguments: Any) -> Any:
            self.spend(cost(*arguments))
            return original(*arguments)

        patch.setattr(owner, name, slow)


def page_at(node: MemoryNode, address: str) -> PageConnection:
    """Open a JSON-RPC connection from the given IP address."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(MemoryTransport, "getPeer", lambda _: IPv4Address("TCP", address, 50_000))
        return node.page()


def visitor_at(node: MemoryNode, address: str, name: str) -> PageConnection:
    """Log in to the database ``d`` as a visitor with a signed token."""
    page = page_at(node, address)
    response = call(page, "login", database="d", token=token_of(name))
    assert response["user"] == f"signed:{name}", response
    return page


def send(page: PageConnection, method: str, **params: Any) -> None:
    """Pass a request to the node, without running the reactor iteration that would follow."""
    request = {"jsonrpc": "2.0", "id": "sent", "method": method, "params": params}
    page.protocol.dataReceived(client_frame(json.dumps(request).encode()))


def call(page: PageConnection, method: str, **params: Any) -> Any:
    """Send a request, advance the clock until the response, and return its result or error."""
    send(page, method, **params)
    for _ in range(10_000):
        page.node.settle()
        for message in page.messages():
            if message.get("id") == "sent":
                return message.get("result", message.get("error"))
        page.node.clock.advance(MS)
    raise AssertionError(f"{method} is not answered")


class Caller:
    """A client that repeats a request, pausing ``think`` seconds after each response.

    :ivar waits: the latency of each response, measured from when the request was due.
    """

    def __init__(self, page: PageConnection, think: float, method: str, **params: Any) -> None:
        self.page, self._think, self._request = page, think, (method, params)
        self.waits: list[float] = []
        self._due, self._is_waiting = page.node.clock.seconds(), False
        write = page.transport.write

        def on_response(data: bytes) -> None:
            write(data)
            if b'"id":"sent"' in data:
                now = page.node.clock.seconds()
                self.waits.append(now - self._due)
                self._due, self._is_waiting = now + think, False

        page.protocol.session.write = on_response

    def poll(self) -> None:
        """Send the request if it is due and the node has not paused the connection."""
        is_read = self.page.transport.producerState == "producing"
        if is_read and not self._is_waiting and self._due <= self.page.node.clock.seconds():
            self._is_waiting = True
            self.page.transport.clear()
            send(self.page, self._request[0], **self._request[1])


def run(clock: BusyClock, seconds: float, callers: list[Caller]) -> None:
    """Run the node, and poll the callers between its timers, as a reactor polls its sockets."""
    end = clock.now + seconds
    while clock.now < end:
        for caller in callers:
            caller.poll()
        clock.step(clock.now + 0.1 * MS)
