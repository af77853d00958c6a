"""A visitor that subscribes to query functions, reconnects, and checks what it receives."""

import json
from collections import Counter
from dataclasses import dataclass
from itertools import count
from typing import Any

from nuntwist.core.protocol.jsonrpc.query_functions import window_name
from nuntwist.core.watches.query_reruns import MAX_WAIT
from nuntwist.testing import MemoryNode, PageConnection
from tests.simulation.query_functions.model import History, Position
from tests.support.memory_nodes.signed_tokens import NOW, signed


class WrongResult(AssertionError):
    """A result breaks a promise of query functions."""


@dataclass
class _Result:
    call: dict[str, Any]
    value: Any = None
    digest: str = ""
    position: Position = (0, 0)
    is_live: bool = False


class Subscriber:
    """One client of a user.

    :ivar positions: the positions of all results so far.
    :ivar checks: how often each check was made.
    """

    def __init__(self, name: str, calls: list[dict[str, Any]], history: History) -> None:
        self.user = f"signed:{name}"
        self.page: PageConnection | None = None
        self.positions: set[Position] = set()
        self.checks = Counter[str]()
        self._token = signed(sub=name, permissions=None, exp=NOW + 3_000)
        self._history = history
        self._results = {
            window_name(call["name"].encode(), json.dumps(call["args"]).encode()).decode(): _Result(
                call
            )
            for call in calls
        }
        self._ids = count()
        self._requests: dict[int, tuple[str, dict[str, Any], float]] = {}
        self._since = ""

    def connect(self, node: MemoryNode) -> None:
        """Leave the present node, and resume the subscriptions on another one."""
        if self.page is not None:
            self.page.close()
        self.page = node.page()
        self._subscribe()

    def _subscribe(self) -> None:
        self.send("login", database="d", token=self._token)
        for result in self._results.values():
            result.is_live = False
            self.send("watch", call=result.call, digest=result.digest, since=self._since)

    def send(self, method: str, **params: Any) -> None:
        """Send a request without waiting for its response."""
        assert self.page is not None
        number = next(self._ids)
        self._requests[number] = method, params, self.page.node.clock.seconds()
        self.page.send(json.dumps({"id": number, "method": method, "params": params}))

    def receive(self) -> bool:
        """Check the new messages in their order; return whether the connection is still usable."""
        if self.page is None:
            return False
        self.page.deliver(b"")
        is_usable = not self.page.closed
        for message in self.page.messages():
            if "id" in message:
                is_usable &= self._on_response(message)
            elif message["method"] == "changes":
                self._since = message["params"].get("position", self._since)
                for window in message["params"].get("windows", ()):
                    self._on_result(window)
            elif message["method"] == "ended":
                self._subscribe()
        return is_usable

    def _on_response(self, message: Any) -> bool:
        assert self.page is not None
        method, params, sent_at = self._requests.pop(message["id"])
        if "error" in message:
            return method not in ("login", "watch")
        if method == "watch":
            self._since = message["result"]["position"]
            self._results[message["result"]["window"]].is_live = True
        # A response stops waiting for the results after a time, or when the node disconnects.
        is_late = self.page.node.clock.seconds() - sent_at >= MAX_WAIT
        if method == "set" and not (is_late or self.page.closed):
            self._check_own_write(self._history.written_at[params["value"]["serial"]])
        return True

    def _on_result(self, window: Any) -> None:
        result = self._results[window["id"]]
        epoch, index, _ = window["position"].split("-")
        position = int(epoch), int(index)
        if position < result.position:
            raise WrongResult(f"{result} went back to {window}")
        if "error" in window:
            result.value = window["error"]["data"]["kind"]
        else:
            result.value = window.get("value", result.value)
        result.position = position
        result.digest = window["digest"]
        self.positions.add(position)
        self._check(result, [position], "delivered")

    def _check_own_write(self, index: int) -> None:
        # A result that the write has not changed keeps its earlier position.
        later = [position for position in self._history.states if position[1] >= index]
        for result in self._results.values():
            if result.is_live:
                self._check(result, later, "own write")

    def check_converged(self, position: Position) -> None:
        """Check that all subscriptions are live, and have their value at the end of the log."""
        for result in self._results.values():
            assert result.is_live, result
            self._check(result, [position], "converged")

    def _check(self, result: _Result, positions: list[Position], check: str) -> None:
        self.checks[check] += 1
        values = [self._history.value(position, self.user, result.call) for position in positions]
        if result.value not in values:
            raise WrongResult(f"{check}: {self.user} has {result}, not {values} at {positions}")
