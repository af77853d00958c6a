"""Closed connections are freed at once, without the garbage collector, which a node runs rarely.

The test runs this module as a program, which hosts the nodes with the collector disabled. The
program counts the connection objects that are still alive after each case.
"""

import contextlib
import gc
import json
import os
import socket
import ssl
import struct
import subprocess
import sys
import time
import weakref
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from nuntwist.cluster.peers.connection import PeerProtocol
from nuntwist.testing import UPGRADE
from tests.support.inputs.certificates import Authority
from tests.support.processes.harness import (
    BINARY,
    CLOSE,
    LIMIT,
    PASSWORD,
    PING,
    USER,
    Frames,
    Lines,
    clean_environment,
    frame,
    post,
    read_to_end,
)
from tests.support.processes.ports import free_ports

KINDS = (
    "FastTransport",
    "TlsTransport",
    "BufferingTLSTransport",
    "Client",
    "PeerProtocol",
    "TcpProtocol",
    "WebSocketProtocol",
    "HttpConnection",
    "HttpRequest",
    "Answer",
)
"""The classes that have one instance for each connection or request."""
TIMES = 3
PART = 100_000
"""How many bytes a client sends of a message that it never finishes."""
SETTLED = 20.0
"""The seconds to wait for objects to be freed, since a timer may hold one for a while."""
FREEZE = gc.freeze
ARRIVAL = 0.02
"""The seconds that the node gets to read the data before the connection is closed.

If that is too short, the test exercises an earlier close instead, which must pass as well.
"""

Connect = Callable[[], socket.socket]


def lines_idle(connect: Connect) -> None:
    Lines(connect()).close()


def lines_unfinished(connect: Connect) -> None:
    with Lines(connect()) as client:
        client.send(b"x" * PART)
        time.sleep(ARRIVAL)


def lines_watching(connect: Connect) -> None:
    with Lines(connect()) as client:
        for command in ("use-db data tok", "watch key", "set key value"):
            client.ask(command)


def lines_reset(connect: Connect) -> None:
    with Lines(connect()) as client:
        client.ask("use-db data tok")
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def lines_hashing(connect: Connect) -> None:
    with Lines(connect()) as client:
        client.send(b"auth somebody wrong\n")


def lines_of_http(connect: Connect) -> None:
    with Lines(connect()) as client:
        client.send(b"GET / HTTP/1.1\r\n\r\n")
        client.rest()


def lines_of_a_stranger(connect: Connect) -> None:
    with Lines(connect()) as client:
        client.send(b"peer nonsense\n")
        client.rest()


def lines_of_half_a_node(connect: Connect) -> None:
    with Lines(connect()) as client:
        client.send(b"peer 1")
        time.sleep(ARRIVAL)


def frames_idle(connect: Connect) -> None:
    Frames(connect()).close()


def frames_watching(connect: Connect) -> None:
    with Frames(connect()) as client:
        for command in ("use-db data tok", "watch key", "set key value"):
            client.send(command)
            client.next()


def frames_closed(connect: Connect) -> None:
    with Frames(connect()) as client:
        client.socket.sendall(frame(b"\x03\xe8", CLOSE))
        client.next()


def frames_unfinished(connect: Connect) -> None:
    with Frames(connect()) as client:
        client.socket.sendall(frame(b"x" * 2 * PART)[:PART])
        time.sleep(ARRIVAL)


def frames_fragment(connect: Connect) -> None:
    with Frames(connect()) as client:
        client.socket.sendall(frame(b"x" * PART, final=False))
        time.sleep(ARRIVAL)


def frames_wrong(connect: Connect) -> None:
    with Frames(connect()) as client:
        client.socket.sendall(frame(b"x", BINARY))
        client.next()


def frames_flood(connect: Connect) -> None:
    with Frames(connect()) as client:
        client.socket.sendall(frame(b"", PING) * 1000)


def frames_refused(connect: Connect) -> None:
    with connect() as connection:
        connection.sendall(b"GET / HTTP/1.1\r\n\r\n")
        read_to_end(connection)


def unanswered(data: bytes) -> Callable[[Connect], None]:
    """Return a client that sends ``data`` and disconnects without reading a response."""

    def go(connect: Connect) -> None:
        with connect() as connection:
            connection.sendall(data)
            time.sleep(ARRIVAL)

    return go


def answered(data: bytes) -> Callable[[Connect], None]:
    """Return a client that sends ``data``, waits for a response and disconnects."""

    def go(connect: Connect) -> None:
        with connect() as connection:
            connection.sendall(data)
            assert connection.recv(1 << 16)

    return go


POST = b"POST / HTTP/1.1\r\nHost: node\r\n"
JSON_LINES = b"""\
{"id":1,"method":"login","params":{"database":"data","token":"tok","session":"s"}}
{"id":2,"method":"watch","params":{"patterns":["*"]}}
"""
CASES: dict[str, dict[str, Callable[[Connect], None]]] = {
    "TCP": {
        "idle": lines_idle,
        "unfinished line": lines_unfinished,
        "watching": lines_watching,
        "JSON": unanswered(b"hello v1\n" + JSON_LINES),
        "reset": lines_reset,
        "command under way": lines_hashing,
        "HTTP": lines_of_http,
        "refused node": lines_of_a_stranger,
        "unfinished node": lines_of_half_a_node,
    },
    "WebSocket": {
        "idle": frames_idle,
        "watching": frames_watching,
        "closed in order": frames_closed,
        "unfinished frame": frames_unfinished,
        "unfinished message": frames_fragment,
        "binary": frames_wrong,
        "many pings": frames_flood,
        "refused handshake": frames_refused,
        "unfinished handshake": unanswered(b"GET / HTTP/1.1\r\nHost:"),
        "nothing": unanswered(b""),
    },
    "HTTP": {
        "nothing": unanswered(b""),
        "page": answered(b"GET / HTTP/1.1\r\nHost: node\r\n\r\n"),
        "commands": answered(POST + b"Content-Length: 15\r\n\r\nuse-db data tok"),
        "command under way": unanswered(POST + b"Content-Length: 14\r\n\r\nauth one wrong"),
        "key": answered(b"GET /v1/db/data/keys/key?token=tok HTTP/1.1\r\nHost: n\r\n\r\n"),
        "events": unanswered(b"GET /v1/db/data/events?watch=*&token=tok HTTP/1.1\r\n\r\n"),
        "JSON": unanswered((UPGRADE % b"/v1/ws") + b"".join(map(frame, JSON_LINES.splitlines()))),
        "unfinished head": unanswered(POST),
        "unfinished body": unanswered(POST + b"Content-Length: 200000\r\n\r\n" + b"x" * PART),
        "unfinished chunk": unanswered(POST + b"Transfer-Encoding: chunked\r\n\r\nFFFF\r\nx"),
        "body too large": answered(POST + b"Content-Length: 9999999999\r\n\r\n"),
        "nonsense": answered(b"nonsense\r\n\r\n"),
    },
}


def test_closed_connections_leave_no_reference_cycle(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, __file__],
        cwd=tmp_path,
        env=clean_environment(),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=4 * LIMIT,
    )
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-4000:]
    left = json.loads(done.stdout.splitlines()[-1])
    assert {case: kinds for case, kinds in left.items() if kinds} == {}
    assert len(left) == 2 * sum(map(len, CASES.values())) + 1


class Program:
    """A replica set of two nodes in this process, with clients in a thread."""

    def __init__(self, reactor: Any) -> None:
        from nuntwist.composition import NodeService
        from nuntwist.config import make_config
        from nuntwist.programs.node_program import ProcessTuning

        self.reactor = reactor
        here = Path.cwd()
        authority = Authority(here / "ca")
        key, certificate = authority.issue(here)
        self.trust = ssl.create_default_context(cafile=str(authority.file))
        ports = free_ports(8)
        self.ports = dict(zip(CASES, zip(ports[:3], ports[3:6], strict=True), strict=True))
        secured = f":interface=127.0.0.1:privateKey={key}:certKey={certificate}"
        members = [
            f"tls:127.0.0.1:{port}:trustRoots={authority.directory}"
            for port in (ports[3], ports[6])
        ]
        self.services = []
        for place, address in enumerate(members):
            variables = {
                "NUN_USER": USER,
                "NUN_PWD": PASSWORD,
                "NUN_DBS_DIR": str(here / f"dbs-{place}"),
                "NUN_REPLICATE_ADDR": ",".join(members),
                "NUN_EXTERNAL_ADDR": address,
                "NUN_TCP_ADDR": f"ssl:{ports[6]}{secured}",
                "NUN_WS_ADDR": "",
                "NUN_HTTP_ADDR": "",
            }
            if not place:
                for name, kind in zip(("TCP", "WS", "HTTP"), CASES, strict=True):
                    plain, tls = self.ports[kind]
                    variables[f"NUN_{name}_ADDR"] = (
                        f"tcp:{plain}:interface=127.0.0.1,ssl:{tls}{secured}"
                    )
            service: Any = NodeService(make_config({}, variables), reactor)
            # Make the connections use the fast reactor loop, as they do under twistd.
            service.parts.insert(0, ProcessTuning(service))
            service.privilegedStartService()
            service.startService()
            self.services.append(service)

    def connect(self, kind: str, tls: bool) -> socket.socket:
        """Connect to a port of the first node."""
        connection = socket.create_connection(("127.0.0.1", self.ports[kind][tls]), LIMIT)
        if tls:
            connection = self.trust.wrap_socket(connection, server_hostname="127.0.0.1")
        connection.settimeout(LIMIT)
        return connection

    def left(self) -> dict[str, int]:
        """Count the live connection objects that were created after the last ``gc.freeze``."""
        kinds = Counter(type(get_object).__name__ for get_object in gc.get_objects())
        return {kind: kinds[kind] for kind in KINDS if kinds[kind]}

    def settled(self, count: Callable[[], dict[str, int]]) -> dict[str, int]:
        """Wait until ``count`` finds nothing or the time is up, and return what it found last."""
        from twisted.internet.threads import blockingCallFromThread

        until = time.monotonic() + SETTLED
        while True:
            # Count in the reactor's thread, where no connection is being handled at that moment.
            left: dict[str, int] = blockingCallFromThread(self.reactor, count)
            if not left or time.monotonic() > until:
                return left
            time.sleep(0.02)

    def run(self) -> dict[str, dict[str, int]]:
        """Run the cases, and return the connection objects that are still alive after each one.

        Stop at the first case that leaks.
        """
        from twisted.internet.threads import blockingCallFromThread

        self.create()
        # Check only incoming peer connections, because Twisted's ClientService keeps its last
        # outgoing connection until it makes the next one.
        created = [
            get_object for get_object in gc.get_objects() if type(get_object) is PeerProtocol
        ]
        links = [weakref.ref(one) for one in created if not one.connecting]
        assert links
        del created
        FREEZE()
        found = {}
        for kind, cases in CASES.items():
            for tls in (False, True):
                for case, go in cases.items():
                    for _ in range(TIMES):
                        # In some cases the node disconnects the client while it is still sending.
                        with contextlib.suppress(ConnectionError, ssl.SSLError):
                            go(lambda kind=kind, tls=tls: self.connect(kind, tls))  # type: ignore[misc]
                    name = f"{kind}{' over TLS' * tls}: {case}"
                    found[name] = left = self.settled(self.left)
                    if left:
                        return {name: left}
        blockingCallFromThread(self.reactor, self.services[1].stopService)
        found["links"] = self.settled(lambda: {"alive": 1} if any(link() for link in links) else {})
        return found

    def create(self) -> None:
        """Create the database, as soon as there is a primary."""
        until = time.monotonic() + LIMIT
        address = ("127.0.0.1", self.ports["HTTP"][0])
        while "success" not in (
            output := post(address, f"auth {USER} {PASSWORD}; create-db data tok")
        ):
            assert time.monotonic() < until, output
            time.sleep(0.1)


def main() -> None:
    """Print the objects that each case has left, and exit."""
    from twisted.internet import reactor as real_reactor
    from twisted.internet.threads import deferToThread
    from twisted.python.log import startLogging

    gc.disable()
    # `gc.get_objects` omits frozen objects, so stop the node from calling `gc.freeze`, which would
    # hide leaks. `run` calls the real function once, after setup.
    gc.freeze = lambda: None
    # Until logging starts, Twisted buffers log events, which keep their source objects alive.
    startLogging(sys.stderr, setStdout=False)
    reactor: Any = real_reactor
    program = Program(reactor)

    def end(outcome: object) -> None:
        if isinstance(outcome, dict):
            print(json.dumps(outcome), flush=True)
            os._exit(0)
        print(outcome, flush=True)
        os._exit(1)

    reactor.callWhenRunning(lambda: deferToThread(program.run).addBoth(end))
    reactor.run()


if __name__ == "__main__":
    main()
