"""Thousands of simulated browsers in one thread, each behaving like the JavaScript client.

Each client (a :class:`Page`) opens a compressed WebSocket, logs in as an anonymous visitor with a
session name, numbers its writes, and responds to pings after a round trip. After a lost connection
it backs off, and resumes with its token and its resume token (``position``). To save CPU time it
decodes only responses. Of a change notification it inflates only the beginning, which contains the
resume token.
"""

import heapq
import json
import random
import re
import select
import socket
import ssl
import sys
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from benchmarks.harness.servers import DATABASE, ServerError
from benchmarks.harness.wire import DEFLATED_TEXT, frame, inflate
from benchmarks.web_pages.reconnect import UPGRADE

PAGES_OF_AN_ADDRESS = 50
"""How many clients share one source address. This is well below the number of new anonymous users
that the tutorial's rules allow for an address."""
ROUND_TRIPS = (0.02, 0.3)
"""The shortest and the longest delay of a client's pongs, in seconds."""

# These timeouts, in seconds, are those of the JavaScript client with one URL.
SILENCE = 35.0
RESPONSE = 10.0
FIRST_RETRY = 0.25
LAST_RETRY = 15.0
RESTART_RETRY = 1.0
RESTART_ATTEMPTS = 120
RENEW = 1.0

_HANDSHAKE = UPGRADE % (b"/v1/ws?database=" + DATABASE)
_MASK = b"\x5a\xa5\x0f\xf0"
_HEARTBEAT_END = b'"changes":[]}}'
_CHANGES = b'{"jsonrpc":"2.0","method":"changes"'
_HEAD_BYTES = 110
"""The position of a ``changes`` notification is within this many bytes of its beginning."""
_POSITION = re.compile(rb'"position":"([^"]*)"')
_WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
_TEXT = 0x81
_CLOSE = 0x88
_PING = 0x89
_PONG = 0x8A
NO_PORT_YET = 24
"""``IP_BIND_ADDRESS_NO_PORT`` of Linux, without which each ``bind`` searches for a free port."""

Params = Mapping[str, object]
Responded = Callable[[Any], None]
"""A callback that receives the decoded JSON-RPC response, which has a ``result`` or an
``error``."""


def _epoll() -> object:
    """Return an epoll object. Its event flags have the same values as the ``select.POLL*`` flags.

    The ``selectors`` module is not used, because it cannot limit how many events one call returns.
    """
    if sys.platform == "linux":
        return select.epoll()
    else:
        raise ServerError("the simulated browsers need Linux")


class Page:
    """One simulated browser, which reconnects when it loses its connection.

    :ivar watches: the parameters of each ``watch`` that it sends.
    :ivar address_number: clients with the same number share a source address.
    :ivar on_changes: if set, it is called with each ``changes`` notification.
    """

    def __init__(self, audience: Audience, number: int) -> None:
        self.number = number
        self.user = ""
        self.watches = audience.watches
        self.address_number = number // PAGES_OF_AN_ADDRESS
        self.on_changes: Callable[[bytes], None] | None = None
        self._audience = audience
        self._round_trip = random.Random(number).uniform(*ROUND_TRIPS)
        self._session = random.randbytes(16).hex()
        self._token: str | None = None
        self._last_changes = b""
        self._position = ""
        self._failures = 0
        self._last_id = self._last_write = 0
        self._is_present = False
        self._writes: dict[int, tuple[str, Params, Responded]] = {}
        """The writes that have no response yet, by their sequence numbers."""
        self._last_sent = 0
        self._socket: socket.socket | None = None
        self._forget_connection()

    def _forget_connection(self) -> None:
        self._input = self._output = b""
        self._is_open = self._is_ready = self._is_checked = False
        self._asked: dict[int, Responded] = {}
        self._needs_tls = False
        self._missing = 0
        self._heard = 0.0

    @property
    def position(self) -> str:
        """The resume token up to which the client has all changes; empty before its first watch."""
        found = _POSITION.search(self._last_changes)
        return found[1].decode() if found else self._position

    # -- the connection ----------------------------------------------------------------------

    def open(self) -> None:
        """Begin to connect."""
        self._audience.attempts += 1
        group = self.address_number
        self._socket = own = socket.socket()
        own.setblocking(False)
        own.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        own.setsockopt(socket.IPPROTO_IP, NO_PORT_YET, 1)
        own.bind((f"127.{1 + group // 62_500}.{group // 250 % 250}.{group % 250 + 1}", 0))
        own.connect_ex(self._audience.address)
        self._needs_tls = self._audience.tls is not None
        self._heard = self._audience.now
        self._output = _HANDSHAKE
        # A socket forgets its descriptor if wrapping it in TLS fails.
        self._descriptor = own.fileno()
        self._audience.sockets[self._descriptor] = self
        self._audience.poller.register(own, select.POLLIN | select.POLLOUT)

    def close(self) -> None:
        """Close the connection."""
        if self._socket is not None:
            del self._audience.sockets[self._descriptor]
            self._socket.close()
            self._socket = None
        self._audience.current.discard(self)
        self._forget_connection()

    def _reconnect(self, why: str, least: float = 0.0) -> None:
        if self._socket is None:
            return
        self._audience.note_loss(why, self._is_open)
        may_be_restarting = not self._is_open and self._failures < RESTART_ATTEMPTS
        limit = RESTART_RETRY if may_be_restarting else LAST_RETRY
        self.close()
        self._position = self.position
        maximum = min(limit, FIRST_RETRY * 2**self._failures)
        self._failures += 1
        self._audience.later(least + random.random() * maximum, self.open)

    def check_silence(self) -> None:
        """Probe a silent node with a request, and reconnect if that gets no response."""
        silence = self._audience.now - self._heard
        if not self._is_ready:
            if silence > SILENCE:
                self._reconnect("gave up")
        elif self._is_checked and silence > SILENCE + RESPONSE:
            self._reconnect("gave up")
        elif silence > SILENCE and not self._is_checked:
            self._is_checked = True
            self._ask("watch", {"patterns": []}, self._checked)

    def _checked(self, _: object) -> None:
        self._is_checked = False

    def _send(self, data: bytes) -> None:
        was_waiting = bool(self._output)
        self._output += data
        if not was_waiting:
            self.flush(was_waiting)

    def _negotiate_tls(self) -> None:
        """Continue the TLS handshake. The upgrade request is sent when it is complete."""
        own = self._socket
        context = self._audience.tls
        assert own is not None
        assert context is not None
        try:
            if not isinstance(own, ssl.SSLSocket):
                # If the connection was refused, getpeername() raises here, before wrap_socket()
                # takes over the file descriptor.
                host = own.getpeername()[0]
                own = context.wrap_socket(own, server_hostname=host, do_handshake_on_connect=False)
                self._socket = own
            own.do_handshake()
        except ssl.SSLWantReadError:
            self._audience.poller.modify(own, select.POLLIN)
        except OSError:
            self._reconnect("closed")
        else:
            self._needs_tls = False
            self._audience.poller.modify(own, select.POLLIN | select.POLLOUT)

    def flush(self, was_waiting: bool = True) -> None:
        """Send as much buffered output as the socket accepts."""
        if self._socket is None:
            return
        if self._needs_tls:
            self._negotiate_tls()
            return
        try:
            self._output = self._output[self._socket.send(self._output) :]
        except _WOULD_BLOCK:
            pass
        except OSError:
            self._reconnect("closed")
            return
        if bool(self._output) != was_waiting:
            events = select.POLLIN | (select.POLLOUT if self._output else 0)
            self._audience.poller.modify(self._socket, events)

    def read(self) -> None:
        """Receive and handle the available data."""
        own = self._socket
        if own is None:
            return
        if self._needs_tls:
            self._negotiate_tls()
            return
        try:
            data = own.recv(1 << 16)
        except _WOULD_BLOCK:
            return
        except OSError:
            data = b""
        if not data:
            self._reconnect("closed")
            return
        self._audience.received_bytes += len(data)
        data = self._input + data
        at = 0
        if not self._is_open:
            at = self._read_handshake(data)
        end = len(data)
        while self._is_open and end - at >= 2:
            size = data[at + 1]
            start = at + 2
            if size >= 126:
                start += 2 if size == 126 else 8
                size = int.from_bytes(data[at + 2 : start])
            if start + size > end:
                break
            self._read_frame(data[at], data[start : start + size])
            at = start + size
        if self._socket is own:
            self._input = data[at:]

    def _read_handshake(self, data: bytes) -> int:
        """Return the length of the handshake response once it is complete and accepted, or else
        0."""
        head, is_whole, _ = data.partition(b"\r\n\r\n")
        if not is_whole:
            return 0
        if not head.startswith(b"HTTP/1.1 101"):
            self._audience.refusals["handshake"] += 1
            self._reconnect("closed")
            return 0
        self._is_open = True
        self._heard = self._audience.now
        login = {"database": DATABASE.decode(), "session": self._session}
        self._ask("login", login | ({"token": self._token} if self._token else {}), self._logged_in)
        return len(head) + 4

    def _read_frame(self, kind: int, payload: bytes) -> None:
        if kind == DEFLATED_TEXT:
            head = inflate(payload, _HEAD_BYTES)
            is_head_enough = head.startswith(_CHANGES) and self.on_changes is None
            self._read_frame(_TEXT, head if is_head_enough else inflate(payload))
        elif kind == _TEXT:
            self._heard = self._audience.now
            if payload.startswith(_CHANGES):
                if b'"position"' in payload:
                    self._last_changes = payload
                if self.on_changes is not None and not payload.endswith(_HEARTBEAT_END):
                    self.on_changes(payload)
            else:
                self._read_message(json.loads(payload))
        elif kind == _PING:
            self._audience.later(self._round_trip, partial(self._send_pong, self._socket, payload))
        elif kind == _CLOSE:
            self._send(bytes([_CLOSE]) + frame(payload[:2], _MASK)[1:])
            self._reconnect("closed")

    def _send_pong(self, connection: socket.socket | None, payload: bytes) -> None:
        if self._socket is connection:
            self._send(bytes([_PONG]) + frame(payload, _MASK)[1:])

    def _read_message(self, message: Any) -> None:
        error = message.get("error", {}).get("data", {})
        if error:
            self._audience.refusals[error["kind"]] += 1
        if error.get("retry") or message.get("method") == "ended":
            self._reconnect("sent away")
        elif on_response := self._asked.pop(message.get("id"), None):
            on_response(message)

    # -- the session -------------------------------------------------------------------------

    def _ask(self, method: str, params: Params, answered: Responded) -> None:
        self._last_id += 1
        self._asked[self._last_id] = answered
        request = {"jsonrpc": "2.0", "id": self._last_id, "method": method, "params": params}
        self._send(frame(json.dumps(request, separators=(",", ":")).encode(), _MASK))

    def _logged_in(self, response: Any) -> None:
        if "error" in response:
            self._reconnect("sent away", response["error"]["data"].get("retry_after_ms", 0) / 1000)
            return
        is_first = not self.user
        self.user = response["result"]["user"]
        self._token = response["result"].get("token", self._token)
        self._is_ready = True
        for once in tuple(self._writes):
            self._send_write(once)
        watches = self.watches
        has_name = self._audience.has_names
        self._missing = len(watches) + (has_name and (is_first or self._is_present))
        if self._is_present:
            self._renew()
        for watch in watches:
            since = {"since": self._position} if self._position else {}
            self._ask("watch", {**watch, **since}, self._watched)
        if has_name and is_first:
            self.write("set", self._name(), self._named)
        elif has_name and not self._is_present:
            # The first write of this client's ``online/`` key has no response yet, and was sent
            # again above. Wait for that response too.
            self._missing += 1

    def watch(self, params: Params) -> None:
        """Start another watch on this connection. The client is not current until it has loaded."""
        self._audience.current.discard(self)
        self._missing += 1
        self._ask("watch", params, self._watched)

    def _name(self) -> Params:
        key = f"online/{self.user}/tab"
        return {"key": key, "value": f"Guest {self.number}", "ephemeral": True}

    def _renew(self) -> None:
        connection = self._socket

        def again() -> None:
            # Skip this retry if the client has reconnected since, because the login on the new
            # connection renews the ephemeral key itself.
            if self._socket is connection:
                self._renew()

        def on_response(response: Any) -> None:
            if "error" in response:
                self._audience.later(RENEW, again)
            else:
                self._count_down()

        self._ask("set", {**self._name(), "renew": True}, on_response)

    def _named(self, response: Any) -> None:
        if "result" in response:
            self._is_present = True
            self._count_down()

    def _watched(self, response: Any) -> None:
        if "result" in response:
            self._position = response["result"]["position"]
            self._last_changes = b""
            self._count_down()

    def _count_down(self) -> None:
        self._missing -= 1
        if not self._missing:
            self._failures = 0
            self._audience.current.add(self)

    def write(self, method: str, params: Params, answered: Responded) -> None:
        """Send a numbered write, and repeat it on each new connection until it has a response."""
        self._last_write += 1
        self._writes[self._last_write] = method, params, answered
        self._send_write(self._last_write)

    def _send_write(self, once: int) -> None:
        if not self._is_ready:
            return
        method, params, _ = self._writes[once]
        numbers = {
            "once": once,
            "answered": min(self._writes) - 1,
            "again": once <= self._last_sent,
        }
        self._last_sent = max(self._last_sent, once)
        self._ask(
            method, {**params, **numbers}, lambda response: self._writes.pop(once)[2](response)
        )


class Audience:
    """The simulated browsers of one node, and the event loop that drives them.

    :param address: the address of the node's HTTP or WebSocket port.
    :param watches: the parameters of each ``watch`` that every client sends.
    :param has_names: whether each client sets an ephemeral key below ``online/``.
    :param tls: the context with which the clients connect; None for no TLS.
    :ivar current: the clients that are *current*: on their present connection, all their watches
        are established and their name is set.
    :ivar losses: how often an open connection ended, by the reason: the node ``closed`` it, the
        client was ``sent away`` by an error, or it ``gave up`` on a silent node.
    :ivar attempts: how many connections the clients have begun to open.
    :ivar refusals: how many errors the clients have received, by kind.
    :ivar received_bytes: how many bytes all clients together have received.
    """

    def __init__(
        self,
        address: tuple[str, int],
        count: int,
        watches: Sequence[Params],
        has_names: bool,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.address = address
        self.tls = tls
        self.watches = watches
        self.has_names = has_names
        self.now = time.monotonic()
        self.poller: Any = _epoll()
        self.sockets: dict[int, Page] = {}
        self.current: set[Page] = set()
        self.attempts = 0
        self.received_bytes = 0
        self.losses: Counter[str] = Counter()
        self.refusals: Counter[str] = Counter()
        self.pages = [Page(self, number) for number in range(count)]
        self._timers: list[tuple[float, int, Callable[[], object]]] = []
        self._timers_made = 0
        self.later(1.0, self._check_silence)

    def close(self) -> None:
        """Disconnect all clients."""
        for page in self.pages:
            page.close()
        self.poller.close()

    def is_current(self) -> bool:
        """Whether all clients are connected, with their watches and any ``online/`` keys set up."""
        return len(self.current) == len(self.pages)

    def note_loss(self, why: str, was_open: bool) -> None:
        """Count the end of a connection. An attempt to connect that fails is not counted."""
        self.losses[why] += was_open

    def later(self, seconds: float, call: Callable[[], object]) -> None:
        """Schedule a call in the event loop after a delay."""
        self._timers_made += 1
        heapq.heappush(self._timers, (time.monotonic() + seconds, self._timers_made, call))

    def arrive(self, seconds: float) -> None:
        """Schedule the clients to connect at an even rate over ``seconds``."""
        for page in self.pages:
            self.later(seconds * page.number / len(self.pages), page.open)

    def run(self, seconds: float, until: Callable[[], bool] = lambda: False) -> float:
        """Run the event loop until ``until()`` is true or the time is over; return the elapsed
        seconds."""
        begin = self.now = time.monotonic()
        timers = self._timers
        sockets = self.sockets
        while self.now < begin + seconds and not until():
            while timers[0][0] <= self.now:
                heapq.heappop(timers)[2]()
            # Handle few events at a time, so that timers fire on time during a delivery to all
            # clients.
            ready = self.poller.poll(min(0.01, timers[0][0] - self.now), 128)
            self.now = time.monotonic()
            for descriptor, events in ready:
                page = sockets[descriptor]
                if events & select.POLLOUT:
                    page.flush()
                if events & ~select.POLLOUT:
                    page.read()
        return time.monotonic() - begin

    def _check_silence(self) -> None:
        for page in tuple(self.sockets.values()):
            page.check_silence()
        self.later(1.0, self._check_silence)
