"""The WebSocket of the Python clients, through its subclasses for asyncio and Twisted."""

import logging
from typing import Any
from unittest.mock import Mock

import pytest
from websockets.frames import Frame, Opcode
from websockets.http11 import Request
from websockets.server import ServerProtocol

from nuntwist.client import asyncio as for_asyncio
from nuntwist.client import twisted as for_twisted
from nuntwist.client.connection import TRY_AGAIN_LATER

LIMIT = 1_000


class Wire:
    """Joins a WebSocket of an adapter to the server of the websockets library.

    :ivar core: stands for the ``ClientConnection``.
    """

    def __init__(self, adapter: str, url: str = "ws://node/v1/ws") -> None:
        self.core = Mock()
        self.core.settings.max_message_bytes = LIMIT
        self.server = ServerProtocol(logger=logging.Logger("server", logging.ERROR))
        transport = Mock(write=self.server.receive_data, is_closing=lambda: False)
        self.socket: Any
        if adapter == "twisted":
            self.socket = for_twisted._WebSocket(self.core, url)
            self.socket.makeConnection(transport)
            self.abort = transport.abortConnection
        else:
            self.socket = for_asyncio._WebSocket(Mock(), self.core, url)
            self.socket.connection_made(transport)
            self.abort = transport.abort
        (request,) = self.server.events_received()
        assert isinstance(request, Request)
        self.request = request

    def open(self) -> Wire:
        self.server.send_response(self.server.accept(self.request))
        self.deliver()
        self.core.opened.assert_called_once()
        return self

    def deliver(self) -> None:
        self.socket.receive(b"".join(self.server.data_to_send()))

    def frames(self) -> list[tuple[Opcode, bytes]]:
        self.socket.flush()
        events = self.server.events_received()
        return [(event.opcode, bytes(event.data)) for event in events if isinstance(event, Frame)]


pytestmark = pytest.mark.parametrize("adapter", ["asyncio", "twisted"])


def test_a_refused_upgrade_is_reported_with_its_status(adapter: str) -> None:
    wire = Wire(adapter)
    wire.socket.receive(b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n")
    wire.core.opened.assert_not_called()
    assert "502" in wire.core.lost.call_args.args[0]


def test_an_ipv6_address_keeps_its_brackets(adapter: str) -> None:
    assert Wire(adapter, "ws://[::1]:8/v1/ws").request.headers["Host"] == "[::1]:8"


def test_fragments_are_joined_around_a_ping(adapter: str) -> None:
    wire = Wire(adapter).open()
    wire.server.send_text(b"a", fin=False)
    wire.server.send_ping(b"p")
    wire.server.send_continuation(b"b", fin=True)
    wire.deliver()
    wire.core.received.assert_called_once_with(b"ab")
    assert wire.frames() == [(Opcode.PONG, b"p")]


def test_the_limit_applies_only_to_incoming_messages(adapter: str) -> None:
    wire = Wire(adapter).open()
    long = b"x" * (LIMIT + 1)
    wire.socket.send(long)
    assert wire.frames() == [(Opcode.TEXT, long)]
    wire.server.send_text(long)
    wire.deliver()
    wire.core.received.assert_not_called()
    assert "limit" in wire.core.lost.call_args.args[0]


def test_a_closing_node_is_reported_with_its_reason_or_as_full(adapter: str) -> None:
    stopping = Wire(adapter).open()
    stopping.server.send_close(1001, "it stops")
    stopping.deliver()
    stopping.core.lost.assert_called_once_with("it stops")
    full = Wire(adapter).open()
    full.server.send_close(TRY_AGAIN_LATER)
    full.deliver()
    full.core.turned_away.assert_called_once()
    full.core.lost.assert_not_called()


@pytest.mark.parametrize("is_final", [False, True])
def test_only_a_final_close_has_a_handshake_and_no_event_follows(
    adapter: str, is_final: bool
) -> None:
    wire = Wire(adapter).open()
    wire.core.received.side_effect = lambda _: wire.socket.close(is_final)
    wire.server.send_text(b"first")
    wire.server.send_text(b"second")
    wire.deliver()
    wire.core.received.assert_called_once_with(b"first")
    assert wire.frames() == ([(Opcode.CLOSE, (1000).to_bytes(2))] if is_final else [])
    assert wire.abort.called is not is_final


def test_no_message_is_logged(adapter: str, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    Wire(adapter).open().socket.send(b'{"token":"secret"}')
    assert "secret" not in caplog.text
