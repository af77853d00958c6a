"""A page behind a proxy with unlimited buffers, on a line with a rate and a round trip."""

import json
import math
from collections import deque
from typing import Any

from nuntwist.testing import PageConnection, client_frame, split_frames

TEXT, PING, PONG = 1, 9, 10
STEP = 0.01


class LinePage:
    """A client that responds to pings, and applies only complete positions, as a page does.

    :ivar rate: the bytes a second that reach the page; 0 stalls the line.
    :ivar answered_pings: ``all``, ``newest`` of those that arrive together, or ``none``.
    :ivar shown: the values that the page has applied, by key; those of query functions under
        ``result``.
    :ivar changes: all changes of keys that have arrived, applied or not.
    :ivar heard: the published values that have arrived.
    :ivar responses: the time at which each response has arrived, by id.
    :ivar arrivals: all messages that have arrived.
    """

    def __init__(self, connection: PageConnection, rate: float, round_trip: float = 0.0) -> None:
        self.connection = connection
        self.rate = rate
        self.answered_pings = "all"
        self.shown: dict[str, Any] = {}
        self.changes: list[Any] = []
        self.heard: list[Any] = []
        self.responses: dict[int, float] = {}
        self.arrivals: list[Any] = []
        self.pings = 0
        self._clock = connection.node.clock
        self._delay = round_trip / 2
        self._in_proxy: deque[tuple[int, bytes]] = deque()
        self._credit = 0.0
        self._held: dict[str, Any] = {}
        self._last_id = 100
        self._step()

    def request(self, method: str, **params: Any) -> int:
        """Send a request, and return its id."""
        self._last_id += 1
        request = {"jsonrpc": "2.0", "id": self._last_id, "method": method, "params": params}
        self._send(client_frame(json.dumps(request).encode()))
        return self._last_id

    def _send(self, frame: bytes) -> None:
        self._clock.callLater(self._delay, self._reach_node, frame)

    def _reach_node(self, frame: bytes) -> None:
        if self.connection.transport.producerState == "producing":
            self.connection.protocol.dataReceived(frame)
        elif not self.connection.closed:
            self._clock.callLater(STEP, self._reach_node, frame)

    def _step(self) -> None:
        self._clock.callLater(STEP, self._step)
        frames, _ = split_frames(self.connection.taken())
        self._in_proxy.extend(frames)
        self._credit += self.rate * STEP
        passed = []
        while self._in_proxy and len(self._in_proxy[0][1]) < self._credit:
            passed.append(self._in_proxy.popleft())
            self._credit -= len(passed[-1][1])
        if not self._in_proxy or math.isinf(self._credit):
            self._credit = 0.0
        if passed:
            self._clock.callLater(self._delay, self._receive, passed)

    def _receive(self, frames: list[tuple[int, bytes]]) -> None:
        pings = [payload for opcode, payload in frames if opcode == PING]
        self.pings += len(pings)
        for payload in {"all": pings, "newest": pings[-1:], "none": []}[self.answered_pings]:
            self._send(client_frame(payload, PONG))
        for opcode, payload in frames:
            if opcode == TEXT:
                self._handle(json.loads(payload))

    def _handle(self, message: Any) -> None:
        self.arrivals.append(message)
        body = message.get("params") or message.get("result") or {}
        if "id" in message:
            assert "error" not in message, message
            self.responses[message["id"]] = self._clock.seconds()
        elif message["method"] == "message":
            self.heard.append(body["value"])
        elif message["method"] == "changes":
            self.changes += body["changes"]
            self._held |= {change["key"]: change.get("value") for change in body["changes"]}
            for window in body.get("windows", ()):
                if "value" in window:
                    self._held["result"] = window["value"]
        if "position" in body:
            self.shown |= self._held
            self._held.clear()
