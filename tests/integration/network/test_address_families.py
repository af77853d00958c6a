"""Real sockets for names with several addresses, and for IPv4 and IPv6 on one port."""

import asyncio
import errno
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import pytest_twisted
from aiohappyeyeballs import AddrInfoType
from twisted.internet import reactor

from nuntwist.base import sockets
from nuntwist.client import sockets as client_sockets
from nuntwist.net.http.fetch import fetch
from tests.support.processes.harness import LIMIT, Process, post, wait_until
from tests.support.processes.ports import free_ports

Address = tuple[str, int]
UNREACHABLE = ("::1", 1)
"""``resolve_to`` gives this address a family that no machine supports."""
OPENERS = [
    pytest.param(lambda: sockets.open_socket("name", 1, LIMIT), id="blocking"),
    pytest.param(
        lambda: asyncio.run(asyncio.wait_for(client_sockets.open_socket("name", 1), LIMIT)),
        id="asyncio",
    ),
]


@pytest.fixture
def silent() -> Iterator[Address]:
    """An address that drops new connections, because its backlog is full."""
    listener = socket.create_server(("127.0.0.1", 0), backlog=0)
    with listener, socket.create_connection(listener.getsockname(), LIMIT):
        yield listener.getsockname()


@pytest.fixture
def port() -> int:
    """A free port, on a machine that has IPv6."""
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    return free_ports(1)[0]


def resolve_to(monkeypatch: pytest.MonkeyPatch, *addresses: Address) -> None:
    families = {UNREACHABLE: socket.AF_UNSPEC}
    found = [
        (families.get(address, socket.AF_INET), socket.SOCK_STREAM, 0, "", address)
        for address in addresses
    ]

    def resolve(*_: object, flags: int = 0, **__: object) -> object:
        if flags & socket.AI_NUMERICHOST:
            raise socket.gaierror
        return list(found)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)


@pytest.mark.parametrize("open_socket", OPENERS)
def test_a_client_gets_past_addresses_that_are_silent_or_refuse(
    open_socket: Callable[[], socket.socket], silent: Address, monkeypatch: pytest.MonkeyPatch
) -> None:
    refusing = ("127.0.0.1", free_ports(1)[0])
    with socket.create_server(("127.0.0.1", 0)) as listener:
        resolve_to(monkeypatch, silent, refusing, UNREACHABLE, listener.getsockname())
        with open_socket() as connected:
            assert connected.getpeername() == listener.getsockname()


def test_asyncio_shuffles_the_addresses_of_a_name_within_the_preferred_family(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    first, second = ("127.0.0.1", 1), ("127.0.0.1", 2)
    resolve_to(monkeypatch, first, second, UNREACHABLE)
    orders = set()

    async def note_order(addresses: list[AddrInfoType], **_: object) -> None:
        orders.add(tuple(address for *_, address in addresses))

    async def connect_often() -> None:
        for _ in range(40):
            await client_sockets.open_socket("name", 1)

    monkeypatch.setattr(client_sockets, "start_connection", note_order)
    asyncio.run(connect_often())
    assert orders == {(first, second, UNREACHABLE), (second, first, UNREACHABLE)}


def test_an_unreachable_address_does_not_hide_a_refusal(monkeypatch: pytest.MonkeyPatch) -> None:
    resolve_to(monkeypatch, UNREACHABLE, ("127.0.0.1", free_ports(1)[0]), UNREACHABLE)
    with pytest.raises(OSError, match=rf"\[Errno {errno.ECONNREFUSED}\]"):
        sockets.open_socket("name", 1, LIMIT)


def test_a_refusal_by_all_addresses_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    resolve_to(monkeypatch, *(("127.0.0.1", port) for port in free_ports(2)))
    with pytest.raises(ConnectionRefusedError, match="Connection refused"):
        sockets.open_socket("name", 1, LIMIT)


def test_silent_addresses_time_out(silent: Address, monkeypatch: pytest.MonkeyPatch) -> None:
    resolve_to(monkeypatch, silent, silent)
    with pytest.raises(TimeoutError, match="timed out"):
        sockets.open_socket("name", 1, 0.5)


def test_a_node_with_a_worker_listens_on_both_wildcards(tmp_path: Path, port: int) -> None:
    variables = {"NUN_HTTP_ADDR": f"[::]:{port},0.0.0.0:{port}", "NUN_WORKERS": "2"}
    with Process(tmp_path, variables=variables) as node:
        wait_until(lambda: "worker 1 accepts clients" in node.log, "the worker")
        for host in ("127.0.0.1", "::1"):
            assert "invalid auth" in post((host, port), "auth nobody wrong")


@pytest_twisted.ensureDeferred
async def test_a_document_is_fetched_from_an_ipv6_address(tmp_path: Path, port: int) -> None:
    with Process(tmp_path, variables={"NUN_HTTP_ADDR": f"[::1]:{port}"}):
        assert await fetch(reactor, f"http://[::1]:{port}/healthz", LIMIT) == b"ok\n"
