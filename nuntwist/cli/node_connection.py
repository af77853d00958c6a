"""A connection that stays with one node, even behind a load balancer.

A load balancer may send each HTTP request to another node, but it cannot move a WebSocket. The HTTP
port accepts WebSockets only for the JSON dialect, so classic commands use its method ``command``.
The Python client is of no use here, because it reconnects, possibly to another node.
"""

import socket
import ssl
import threading
import time
from contextlib import suppress
from http.client import HTTPException
from typing import Final
from urllib.parse import SplitResult

from msgspec import MsgspecError, Struct, field, json
from websockets.client import ClientProtocol
from websockets.frames import DATA_OPCODES, Frame
from websockets.protocol import State
from websockets.uri import parse_uri

from nuntwist.cli.output import CliError

HEARTBEAT_SECONDS: Final = 3.0
"""The time between heartbeats. A node closes a connection that is silent for 10 s after a ping."""
MAX_MESSAGE_BYTES: Final = 64 << 20
READ_BYTES: Final = 1 << 18


class _CommandResult(Struct):
    messages: list[str] = field(default_factory=list)


class _CommandFailure(Struct):
    message: str
    data: dict[str, object] = field(default_factory=dict)


class _NodeMessage(Struct):
    """A response, or a notification, which has neither field."""

    result: _CommandResult | None = None
    error: _CommandFailure | None = None


class NodeConnection:
    """Runs classic commands over a WebSocket, one at a time. Call :meth:`upgrade` first.

    The methods fail as a request of :mod:`http.client` does, with OSError or HTTPException.

    :param connected: a socket that is connected to ``url``, with TLS if that is needed.
    :param max_silence: the seconds after which a node that sends nothing counts as lost.
    :ivar is_usable: false after a failure or an interruption, which may have cut a message short.
    """

    def __init__(self, connected: socket.socket, url: SplitResult, max_silence: float) -> None:
        scheme = "wss" if url.scheme == "https" else "ws"
        address = parse_uri(f"{scheme}://{url.netloc}{url.path.rstrip('/')}/v1/ws")
        self._protocol = ClientProtocol(address, max_size=MAX_MESSAGE_BYTES)
        self._socket = connected
        self.max_silence = max_silence
        self._fragments = bytearray()
        self._sent_at = 0.0
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self.is_usable = False

    def upgrade(self) -> bool:
        """Make the opening handshake; return False if the server or a proxy has refused it."""
        self._protocol.send_request(self._protocol.connect())
        self._flush()
        while not self._protocol.events_received() and self._protocol.handshake_exc is None:
            if data := self._socket.recv(READ_BYTES):
                self._protocol.receive_data(data)
            else:
                return False
        self.is_usable = self._protocol.state is State.OPEN
        if self.is_usable:
            threading.Thread(target=self._send_heartbeats, daemon=True).start()
        return self.is_usable

    def run(self, commands: str, timeout: float) -> str:
        """Run commands that are separated by semicolons, and return what a POST would return.

        :param timeout: the seconds to wait for the response to each command.
        :raise CliError: if the node is full, and so closes the connection after the login.
        """
        with self._lock:
            if not self.is_usable:
                raise ConnectionResetError
            self.is_usable = False
            replies = [self._run_one(command, timeout) for command in commands.split(";")]
            self.is_usable = True
        return ";".join(replies)

    def close(self) -> None:
        """Close the connection, without waiting for the node."""
        self._closed.set()
        with self._lock, suppress(OSError):
            if self.is_usable and self._protocol.state is State.OPEN:
                self.is_usable = False
                self._protocol.send_close()
                self._flush()
        self._socket.close()

    def _run_one(self, command: str, timeout: float) -> str:
        request = {"jsonrpc": "2.0", "id": 1, "method": "command", "params": {"text": command}}
        self._require_open()
        self._protocol.send_text(json.encode(request))
        self._flush()
        deadline = time.monotonic() + timeout
        while True:
            self._receive(deadline)
            for message in self._messages():
                if message.error is not None:
                    if message.error.data.get("reason") == "node_full":
                        raise CliError("The node is full, even for the admin: try again later.")
                    return message.error.message
                if message.result is not None:
                    lines = message.result.messages
                    return f"{lines[0]}\n" if lines else "empty"
            self._require_open()

    def _require_open(self) -> None:
        if self._protocol.state is not State.OPEN:
            raise ConnectionResetError

    def _receive(self, deadline: float) -> None:
        """Wait for the next bytes. Pings tell a slow command from a node that is lost."""
        deadline = min(deadline, time.monotonic() + self.max_silence)
        while (seconds_left := deadline - time.monotonic()) > 0:
            # The node's own ping may wait behind a long response, so send one while that arrives.
            if time.monotonic() >= self._sent_at + HEARTBEAT_SECONDS:
                self._protocol.send_ping(b"")
                self._flush()
            self._socket.settimeout(min(seconds_left, HEARTBEAT_SECONDS))
            try:
                data = self._socket.recv(READ_BYTES)
            except TimeoutError:
                continue
            if not data:
                raise ConnectionResetError
            self._protocol.receive_data(data)
            self._flush()
            return
        raise TimeoutError

    def _messages(self) -> list[_NodeMessage]:
        messages = []
        for frame in self._protocol.events_received():
            if isinstance(frame, Frame) and frame.opcode in DATA_OPCODES:
                self._fragments += frame.data
                if frame.fin:
                    messages.append(_decode(self._fragments))
                    self._fragments.clear()
        return messages

    def _flush(self) -> None:
        self._socket.settimeout(self.max_silence)
        for data in filter(None, self._protocol.data_to_send()):
            try:
                self._socket.sendall(data)
            except ssl.SSLEOFError, ssl.SSLZeroReturnError:
                raise ConnectionResetError from None
            self._sent_at = time.monotonic()

    def _send_heartbeats(self) -> None:
        """Keep the connection open while the program does other work, such as writing to a pipe."""
        # The next command reports a broken connection.
        with suppress(OSError):
            while not self._closed.wait(HEARTBEAT_SECONDS):
                with self._lock:
                    if self.is_usable and self._protocol.state is State.OPEN:
                        # An unsolicited pong gets no response (RFC 6455, section 5.5.3).
                        self._protocol.send_pong(b"")
                        self._flush()


def _decode(text: bytearray) -> _NodeMessage:
    try:
        return json.decode(text, type=_NodeMessage)
    except MsgspecError, ValueError, RecursionError:
        raise HTTPException from None
