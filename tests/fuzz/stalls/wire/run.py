"""Plays one scenario against a new node with the default limits.

The node is stopped with SIGSTOP while a wave begins to send, and while the connections end. So all
of that reaches it in one iteration of its reactor, however slow this process is.
"""

import asyncio
import re
import signal
import socket
import ssl
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic, process_time
from typing import Final

import msgspec
from OpenSSL import SSL

from tests.fuzz.stalls.nodes import CONNECTION_BYTES, Peak
from tests.fuzz.stalls.run import MAX_STEP, MAX_UNCOUNTED, Outcome
from tests.fuzz.stalls.wire import probe
from tests.fuzz.stalls.wire.grammar import Grammar, Message
from tests.fuzz.stalls.wire.records import MOST_RECORDS, UNFINISHED, TlsClient
from tests.fuzz.stalls.wire.scenarios import Flood, Scenario
from tests.fuzz.stalls.wire.targets import RULES, TARGETS, request_frame, upgrade
from tests.support.inputs.certificates import Authority
from tests.support.processes.harness import LIMIT, PASSWORD, ROOT, USER, Process
from tests.support.processes.platforms import raise_file_limit

WAVES: Final = (4, 20, 75, 300, 600, 1_000, 1_000)
"""How many more connections send a flood's message at each stage, after a first single
connection."""
FLOOD_SECONDS: Final = 0.3
"""The initial CPU time budget for flooding the node with one message. The budget grows if the flood
causes long stalls or memory growth."""
WAVE_SECONDS: Final = 10.0
"""If the node is still busy with one burst of messages after this much CPU time, the scenario
ends."""
OPENING_SECONDS: Final = 3.0
"""How long to wait for the handshakes and logins of new connections, which the node may
throttle."""
RENEGOTIATIONS: Final = 20
FAILED_LOGINS: Final = 11
"""The number of logins with a wrong token that makes the node throttle the client's IP address."""
SHRINKING: Final = tuple(0.6**power for power in range(11))
"""Scale factors for a message's size, which are tried until the node accepts the message."""
_REFUSALS: Final = tuple(b"HTTP/1.1 %d" % status for status in (400, 413, 414, 431))
_GUESS: Final = Flood("event streams", 0, (), 1.0, "wrong", "reads", "full records")
_MIB: Final = 1 << 20
_PORTS: Final = {"HTTP": "NUN_HTTP_ADDR", "WebSocket": "NUN_WS_ADDR", "TCP": "NUN_TCP_ADDR"}


def play(scenario: Scenario, setup: str = "") -> Outcome:
    """Play a scenario.

    :param setup: Python that runs in the node's process before the node starts.
    :raise AssertionError: if the node has ended or logged a traceback.
    """
    raise_file_limit()
    install = f"import sys; sys.path.append({str(ROOT)!r}); import {probe.__name__} as probe"
    with TemporaryDirectory() as name:
        directory = Path(name)
        variables = {}
        if scenario.has_tls:
            key, certificate = Authority(directory / "authority").issue(directory)
            endpoint = f"ssl:0:interface=127.0.0.1:privateKey={key}:certKey={certificate}"
            variables = dict.fromkeys(_PORTS.values(), endpoint)
        variables["NUN_APP"] = str(Path(__file__).with_name("app"))
        setup = f"{install}; probe.install()\n{setup}"
        with Process(directory, variables=variables, setup=setup) as node:
            outcome = asyncio.run(_Clients(scenario, node, directory).play())
            assert "Traceback" not in node.log, node.log[node.log.index("Traceback") :][:4_000]
            return outcome


class _Client:
    """One connection. Errors end it silently, because the node may close it at any time."""

    def __init__(self, tls: TlsClient | None) -> None:
        self.socket = socket.socket()
        self.socket.setblocking(False)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 << 10)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.unsent = b""
        self.response = b""
        self._tls = tls
        self._loop = asyncio.get_running_loop()

    async def open(self, address: tuple[str, int], message: Message, flood: Flood) -> None:
        """Connect, send the handshake and login requests, and prepare the payload without sending
        it."""
        tls = self._tls
        records = int(MOST_RECORDS * flood.share)
        with suppress(OSError, SSL.Error):
            await self._loop.sock_connect(self.socket, address)
            if tls is not None and tls.kind in UNFINISHED:
                self.unsent = tls.unfinished(records)
                return
            if tls is not None:
                await self._shake(tls, tls.shake(b""))
            for _ in range(RENEGOTIATIONS if tls and tls.kind == "renegotiations" else 0):
                assert tls is not None
                await self._shake(tls, tls.renegotiate())
            for request in message.opening:
                await self._loop.sock_sendall(self.socket, tls.encrypt(request) if tls else request)
                await self._await_response()
            payload = tls.encrypt(message.payload, records) if tls else message.payload
            self.unsent = payload[:-1] if flood.client == "omits the last byte" else payload

    def begin(self) -> int:
        """Send as much as the kernel buffers without blocking, and return the byte count."""
        with suppress(OSError):
            return self.socket.send(self.unsent)
        return 0

    async def send(self, sent: int, leaves: bool) -> None:
        """Send the rest of the payload."""
        with suppress(OSError):
            await self._loop.sock_sendall(self.socket, memoryview(self.unsent)[sent:])
            self.unsent = b""
            if leaves:
                self.socket.shutdown(socket.SHUT_RDWR)

    async def read(self) -> None:
        """Read until the connection closes, and store the start of the first response."""
        with suppress(OSError):
            with suppress(SSL.Error):
                await self._await_response()
            while True:
                await self._receive()

    async def _await_response(self) -> None:
        data = b""
        while not data:
            received = await self._receive()
            data = self._tls.decrypt(received) if self._tls else received
        self.response = self.response or data[:60].partition(b"\r")[0]

    async def _shake(self, tls: TlsClient, output: bytes) -> None:
        await self._loop.sock_sendall(self.socket, output)
        while not tls.is_established:
            await self._loop.sock_sendall(self.socket, tls.shake(await self._receive()))

    async def _receive(self) -> bytes:
        # A read that succeeds at once would not let other tasks run.
        await asyncio.sleep(0)
        if received := await self._loop.sock_recv(self.socket, 64 << 10):
            return received
        raise ConnectionResetError


class _Clients:
    """The clients of a scenario. All of them have the same address."""

    def __init__(self, scenario: Scenario, node: Process, directory: Path) -> None:
        self._scenario = scenario
        self._node = node
        self._directory = directory
        self._addresses = {port: node.address(port) for port in _PORTS}
        self._clients: list[_Client] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._story = [f"TLS={scenario.has_tls}, resets={scenario.resets}"]
        self._connection_bytes = CONNECTION_BYTES * (2 if scenario.has_tls else 1)
        self._step = Peak()
        self._memory = Peak()
        self._tokens = {"none": b"", "token": b"secret", "wrong": b"wrong"}
        self._tokens["visitor"] = self._create_database()
        self._first = self._latest = probe.read(directory)

    async def play(self) -> Outcome:
        """Send the floods until one exceeds the stall or memory limit, then close all connections
        at once."""
        try:
            await self._settle("start")
            if any(flood.login == "wrong" for flood in self._scenario.floods):
                await self._wave(_GUESS, self._message(_GUESS)[0], FAILED_LOGINS)
                await self._settle("wrong logins")
            self._first = self._latest
            for flood in self._scenario.floods:
                if not await self._flood(flood):
                    break
        finally:
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
            with self._stopped():
                for client in self._clients:
                    linger = struct.pack("ii", self._scenario.resets, 0)
                    with client.socket, suppress(OSError):
                        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        await self._settle("disconnect", seconds=2.0)
        added = (self._latest.resident - self._first.resident) / _MIB
        self._story.append(f"{len(self._clients)} connections added {added:.0f} MiB in all")
        return Outcome(step=self._step, memory=self._memory, story=self._story)

    def _create_database(self) -> bytes:
        """Create the database with some keys, and return the token of a visitor."""
        admin = {"user": USER, "token": PASSWORD}
        writes = [{"key": f"open/{number:x}", "value": {"a": 0}} for number in range(200)]
        self._call(
            ("login", {"database": "$admin", **admin}),
            ("command", {"text": "create-db app secret"}),
            ("login", {"database": "app", **admin}),
            ("set_rules", {"text": RULES}),
            ("transaction", {"operations": writes}),
        )
        # The node hashes a token only at its first use. Log in once now, so that this cost is not
        # attributed to a flood.
        self._call(("login", {"database": "app", "token": "secret"}))
        responses = self._call(("login", {"database": "app"}))
        token: bytes = re.findall(rb'"token":"(.*?)"', responses)[-1]
        return token

    def _call(self, *calls: tuple[str, object]) -> bytes:
        connection = socket.create_connection(self._addresses["WebSocket"], LIMIT)
        if self._scenario.has_tls:
            context = ssl.create_default_context(cafile=self._directory / "authority/ca.pem")
            connection = context.wrap_socket(connection, server_hostname="127.0.0.1")
        responses = b""
        with connection:
            connection.sendall(upgrade(Grammar(0), b"/v1/ws"))
            connection.recv(_MIB)
            for number, (method, params) in enumerate(calls):
                connection.sendall(request_frame(method.encode(), msgspec.json.encode(params)))
                while responses.count(b'"result":') <= number:
                    received = connection.recv(_MIB)
                    assert received, responses
                    assert b'"error":' not in received, received
                    responses += received
        return responses

    async def _flood(self, flood: Flood) -> bool:
        """Send one message on more and more connections, until the flood's budget is used up.

        :return: whether the node is idle and no limit was exceeded, so that the scenario can
            continue.
        """
        phase = f"flood of {flood.target}"
        # First send the message on a single connection to learn its cost. Shrink the message until
        # the node accepts it.
        for factor in (*SHRINKING, 1.0) if flood.share <= 1 and flood.slots else (1.0,):
            before = self._latest
            began = process_time()
            message, slots = self._message(replace(flood, share=flood.share * factor))
            records = "full records" if flood.records in UNFINISHED else flood.records
            clients = await self._wave(replace(flood, client="reads", records=records), message, 1)
            goes_on = await self._settle(phase)
            if not (goes_on and clients[0].response.startswith(_REFUSALS)):
                break
        for size in WAVES:
            spent = self._latest.busy - before.busy + process_time() - began
            expected = spent * (1 + size / len(clients))
            has_time = expected < self._earned(before, len(clients)) or len(clients) < flood.crowd
            is_large = (
                len(clients) * len(message.payload) > 100 * _MIB or len(clients) >= flood.most
            )
            if not goes_on or is_large or not has_time:
                break
            clients += await self._wave(flood, message, size)
            goes_on = await self._settle(phase)
        records = f", {flood.records}" if self._scenario.has_tls else ""
        self._story.append(
            f"{len(clients)} x {flood.target} (login: {flood.login}, {flood.client}{records})"
            f" {message.payload[:50]!r}, {len(message.payload)} bytes, {slots}:"
            f" {self._latest.busy - before.busy:.2f} s,"
            f" {(self._latest.resident - before.resident) / _MIB:.0f} MiB, {clients[0].response!r}"
        )
        return goes_on

    def _message(self, flood: Flood) -> tuple[Message, list[str]]:
        grammar = Grammar(flood.seed, self._tokens[flood.login], flood.slots, flood.share)
        return TARGETS[flood.target](grammar), grammar.story

    def _earned(self, before: probe.Reading, connections: int) -> float:
        """Return a flood's budget of CPU time, which grows with its effect since ``before``."""
        latest = self._latest
        # Resident memory does not grow while the node reuses what earlier floods have freed, so
        # also estimate the growth from the number of live objects.
        grown = max(latest.resident - before.resident, 64 * (latest.objects - before.objects))
        uncounted = grown - (latest.counted - before.counted) - connections * self._connection_bytes
        seconds = FLOOD_SECONDS + max(0, uncounted) / _MIB
        if latest.step > max(before.step, MAX_STEP / 8) and connections < 100:
            seconds += 15 * latest.step
        return min(seconds, WAVE_SECONDS)

    async def _wave(self, flood: Flood, message: Message, size: int) -> list[_Client]:
        has_tls = self._scenario.has_tls
        clients = [_Client(TlsClient(flood.records) if has_tls else None) for _ in range(size)]
        self._clients += clients
        address = self._addresses[message.port]
        openings = [asyncio.create_task(client.open(address, message, flood)) for client in clients]
        patience = OPENING_SECONDS / 10 if flood.login == "wrong" else OPENING_SECONDS
        await asyncio.wait(openings, timeout=patience + size / 500)
        for opening in openings:
            if not opening.cancel():
                opening.result()
        await asyncio.gather(*openings, return_exceptions=True)
        if has_tls or message.opening or size > 20:
            await self._settle(f"flood of {flood.target}", quiet_ticks=2)
        with self._stopped():
            sent = [client.begin() for client in clients]
        for client, count in zip(clients, sent, strict=True):
            self._tasks.append(asyncio.create_task(client.send(count, flood.client == "leaves")))
            if flood.client == "reads":
                self._tasks.append(asyncio.create_task(client.read()))
        return clients

    @contextmanager
    def _stopped(self) -> Iterator[None]:
        self._node.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._node.send_signal(signal.SIGCONT)

    async def _settle(
        self, phase: str, seconds: float = WAVE_SECONDS, quiet_ticks: int = 4
    ) -> bool:
        """Measure until the node is idle, or has worked for ``seconds``.

        :return: whether the node is idle, and neither the stall nor the memory limit was exceeded.
        """
        first = reading = probe.read(self._directory)
        end = monotonic() + LIMIT + 4 * seconds
        while reading.ticks < max(first.ticks, reading.busy_tick) + quiet_ticks:
            if reading.busy > first.busy + seconds:
                break
            if monotonic() > end:
                assert reading.ticks > first.ticks + 1, f"the node has stopped ({phase})"
                break
            await asyncio.sleep(probe.TICK_SECONDS)
            reading = probe.read(self._directory)
        self._latest = reading
        if reading.step > self._step.value:
            self._step = Peak(reading.step, phase, reading.running)
        # Report only memory beyond twice what the node's limits count, because those counts are
        # estimates, and the allocator keeps freed memory.
        counted = 2 * reading.counted + len(self._clients) * self._connection_bytes
        uncounted = reading.resident - self._first.resident - counted
        if uncounted > self._memory.value + _MIB:
            self._memory = Peak(uncounted, phase)
        is_found = self._step.value > MAX_STEP or self._memory.value > MAX_UNCOUNTED
        return not is_found and reading.ticks >= reading.busy_tick + quiet_ticks
