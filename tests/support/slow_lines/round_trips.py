"""A TCP proxy that counts how many round trips in sequence a client needs.

The proxy works in rounds. It holds all responses until the line is quiet, and then delivers those
of the earliest round. A response belongs to the round after its request, and a new connection
takes one more round for the handshake of TCP.

The count is therefore never too low. It is too high if the client or the server is silent for
longer than ``quiet_seconds`` in the middle of a round, so repeat a measurement with a longer time
before you trust a high count.
"""

import select
import socket
import threading
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Self

HOST = "127.0.0.1"
FIRST_NOTES = """window.firstNotes = new Promise((resolve) => {
  const { replaceChildren } = Element.prototype;
  Element.prototype.replaceChildren = function (...children) {
    if (this.id === "notes") resolve();
    replaceChildren.apply(this, children);
  };
});"""
"""Both templates fill the list ``notes`` when its watch has loaded, even if there are no notes."""


@dataclass(eq=False)
class _Connection:
    """The sockets to a client and to the server.

    :ivar open_at: the round in which the handshake of TCP would be complete.
    :ivar due_at: the round of the response to the latest request.
    :ivar held: the server's data, each chunk with its round. An empty chunk is the end of the data.
    """

    client: socket.socket
    server: socket.socket
    open_at: int
    due_at: int
    held: list[tuple[int, bytes]] = field(default_factory=list)


class RoundTripProxy:
    """A context manager that runs a proxy to a local port.

    :ivar round_trips: the round of the latest responses that were delivered.
    """

    def __init__(self, target: int, quiet_seconds: float) -> None:
        self.round_trips = 0
        self._target = target
        self._quiet_seconds = quiet_seconds
        self._listener = socket.create_server((HOST, 0))
        self.url = f"http://{HOST}:{self._listener.getsockname()[1]}"
        self._connections: list[_Connection] = []
        self._readers: dict[socket.socket, _Connection] = {}
        self._is_stopping = False
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_stopping = True
        self._thread.join()
        self._listener.close()
        for connection in self._connections:
            connection.client.close()
            connection.server.close()

    def disconnect(self) -> None:
        """End the current connections at once, so that their clients must reconnect."""
        for connection in self._connections:
            with suppress(OSError):
                connection.client.shutdown(socket.SHUT_RDWR)

    def _run(self) -> None:
        while not self._is_stopping:
            sockets = [self._listener, *self._readers]
            readable, _, _ = select.select(sockets, [], [], self._quiet_seconds)
            for source in readable:
                if source is self._listener:
                    self._accept()
                elif source in self._readers:
                    self._read(source)
            if not readable:
                self._deliver_round()

    def _accept(self) -> None:
        client, _ = self._listener.accept()
        server = socket.create_connection((HOST, self._target))
        open_at = self.round_trips + 1
        connection = _Connection(client, server, open_at=open_at, due_at=open_at)
        self._connections.append(connection)
        for end in (client, server):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._readers[end] = connection

    def _read(self, source: socket.socket) -> None:
        connection = self._readers[source]
        try:
            data = source.recv(1 << 16)
        except OSError:
            data = b""
        if not data:
            del self._readers[source]
        if source is connection.server:
            connection.held.append((connection.due_at, data))
            return
        if data:
            connection.due_at = max(self.round_trips, connection.open_at) + 1
        else:
            # The client has gone, so nothing that the server sends can take a round.
            connection.held.clear()
            self._readers.pop(connection.server, None)
        _forward(data, connection.server)

    def _deliver_round(self) -> None:
        rounds = [connection.held[0][0] for connection in self._connections if connection.held]
        self.round_trips = max(self.round_trips, min(rounds, default=0))
        for connection in self._connections:
            while connection.held and connection.held[0][0] <= self.round_trips:
                _, data = connection.held.pop(0)
                _forward(data, connection.client)


def load_template(page: Any, proxy: RoundTripProxy) -> int:
    """Open a template of ``nun-db init`` in a page, and return the round trips to its data."""
    page.add_init_script(FIRST_NOTES)
    page.goto(proxy.url, wait_until="commit")
    page.wait_for_function("firstNotes.then(() => true)")
    return proxy.round_trips


def _forward(data: bytes, receiver: socket.socket) -> None:
    """Send data, or the end of the data if it is empty. The receiver may have gone."""
    with suppress(OSError):
        if data:
            receiver.sendall(data)
        else:
            receiver.shutdown(socket.SHUT_WR)
