"""The TCP proxy with which tests and benchmarks inject network faults between real processes.

Each direction of a connection is forwarded by its own thread, so a receiver that does not read
blocks only its own sender.
"""

import math
import select
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import repeat
from typing import Literal

Mode = Literal["open", "refuses", "drops", "drops answers", "delays"]
"""``refuses`` closes each connection. The other faults are silent: ``drops`` discards all data,
``drops answers`` discards the data from the server, and ``delays`` holds everything back until the
mode changes."""

HOST = "127.0.0.1"
READ_BYTES = 1 << 16
PACKET_BYTES = 1460


@dataclass(eq=False)
class _Connection:
    """The sockets to a client and to the server.

    :ivar greeting: the first data from the client.
    :ivar muted: the sockets whose data is discarded from now on, because TCP never leaves a gap.
    """

    client: socket.socket
    server: socket.socket
    greeting: bytes = b""
    muted: set[socket.socket] = field(default_factory=set)


class FaultProxy:
    """A proxy to a local port.

    :param is_cut: returns whether to discard one direction of a connection. Its arguments are the
        first data from the client, and whether the direction is that of the responses.
    :ivar request_delay: the latency from a client to the server, in seconds.
    :ivar response_delay: the latency in the other direction.
    :ivar bandwidth: the bytes a second in each direction of each connection. The excess waits in
        this proxy, as it does in the large buffers of a reverse proxy.
    :ivar targets: yields the port for each new connection; replace it to balance the load.
    :ivar accepted: the number of connections so far.
    :ivar passed: the number of chunks forwarded so far.
    """

    def __init__(
        self, target: int, is_cut: Callable[[bytes, bool], bool] = lambda *_: False
    ) -> None:
        self.request_delay = 0.0
        self.response_delay = 0.0
        self.bandwidth = math.inf
        self.accepted = 0
        self.passed = 0
        self.targets: Iterator[int] = repeat(target)
        self._is_cut = is_cut
        self._mode: Mode = "open"
        self._changed = threading.Condition()
        self._connections: set[_Connection] = set()
        self._listener = socket.create_server((HOST, 0))
        self.port: int = self._listener.getsockname()[1]
        self.url = f"http://{HOST}:{self.port}"
        _start_thread(self._accept)

    def switch(self, mode: Mode) -> None:
        """Change the mode. Connections that may have lost data in the old mode are closed."""
        with self._changed:
            if mode == "refuses" or self._mode.startswith("drops"):
                self.disconnect()
            self._mode = mode
            self._changed.notify_all()

    def disconnect(self) -> None:
        """Close the current connections."""
        with self._changed:
            for connection in self._connections:
                _shut_down(connection.client)
                _shut_down(connection.server)

    def mute_cut_connections(self) -> None:
        """Make the current cuts permanent for the existing connections, even for idle ones."""
        with self._changed:
            for connection in self._connections:
                self._mute_if_cut(connection, connection.client)
                self._mute_if_cut(connection, connection.server)

    def close(self) -> None:
        """Close all connections, and stop listening."""
        self.switch("refuses")
        _shut_down(self._listener)
        self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self.accepted += 1
                _start_thread(self._serve, client)

    def _serve(self, client: socket.socket) -> None:
        with client, suppress(OSError), socket.socket() as server:
            if self._wait_while_delayed() == "refuses":
                return
            server.connect((HOST, next(self.targets)))
            connection = _Connection(client, server)
            with self._changed:
                # The mode may have changed while this thread was connecting.
                if self._mode == "refuses":
                    return
                self._connections.add(connection)
            responses = _start_thread(self._forward, connection, server, client)
            self._forward(connection, client, server)
            responses.join()
            with self._changed:
                self._connections.remove(connection)

    def _forward(
        self, connection: _Connection, source: socket.socket, target: socket.socket
    ) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for data in self._read(source, is_response=source is connection.server):
                if source is connection.client and not connection.greeting:
                    connection.greeting = data
                with self._changed:
                    self._wait_while_delayed()
                    self._mute_if_cut(connection, source)
                if source not in connection.muted:
                    target.sendall(data)
                    self.passed += 1
        self._wait_while_delayed()
        _shut_down(target)

    def _read(self, source: socket.socket, is_response: bool) -> Iterator[bytes]:
        """Yield each chunk after its latency. Reading continues meanwhile, so that the latency does
        not limit the bandwidth."""
        in_flight: deque[tuple[float, bytes]] = deque()
        busy_until = 0.0
        poller = select.poll()
        poller.register(source, select.POLLIN)
        while True:
            if in_flight:
                remaining = in_flight[0][0] - time.monotonic()
                if remaining <= 0 or not poller.poll(1000 * remaining):
                    _, data = in_flight.popleft()
                    if not data:
                        return
                    yield data
                    continue
            try:
                data = source.recv(READ_BYTES if self.bandwidth == math.inf else PACKET_BYTES)
            except OSError:
                data = b""
            if not data:
                poller.unregister(source)
            delay = self.response_delay if is_response else self.request_delay
            busy_until = max(busy_until, time.monotonic()) + len(data) / self.bandwidth
            in_flight.append((busy_until + delay, data))

    def _wait_while_delayed(self) -> Mode:
        with self._changed:
            self._changed.wait_for(lambda: self._mode != "delays")
            return self._mode

    def _mute_if_cut(self, connection: _Connection, source: socket.socket) -> None:
        is_response = source is connection.server
        is_dropped = self._mode == "drops" or (is_response and self._mode == "drops answers")
        if is_dropped or self._is_cut(connection.greeting, is_response):
            connection.muted.add(source)


def _start_thread(function: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


def _shut_down(end: socket.socket) -> None:
    with suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)
