"""A replica set of real nodes, connected through a proxy that can cut and delay their traffic.

The proxy is called the *switch*. Each node advertises a port of the switch as its address, so all
peer connections pass through it, and the first line of a connection identifies the caller. When a
route is cut, the switch silently discards its data, like a firewall. A connection that has lost
data stays dead. A node's *place* is its position in the list of nodes.
"""

from __future__ import annotations

import json
import re
import selectors
import shutil
import signal
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.support.processes.harness import LIMIT, PASSWORD, USER, Lines, Process, wait_until
from tests.support.processes.ports import free_ports

_FIRST = re.compile(rb"peer \d+ ([0-9a-f]{16})")
PIECE = 1 << 16


class _End:
    """One end of a connection that passes through the ``Switch`` proxy."""

    def __init__(self, own: socket.socket, other: socket.socket, way: list[int | str]) -> None:
        self.own, self.other = own, other
        self.way = way
        """The sending node and the receiving node. Each is given as its position in the list of
        nodes, or as the node id from the handshake."""
        self.waiting: deque[tuple[float, bytes]] = deque()
        self.deaf = False


class Switch:
    """A TCP proxy for the traffic between the nodes.

    :param targets: the real port of each node.
    :ivar cut: the (sender, receiver) pairs between which all data is dropped.
    :ivar delay: the latency that is added to all data, in seconds.
    :ivar refuses: whether new connections are closed at once, as if the nodes were down.
    """

    def __init__(self, targets: list[int]) -> None:
        self.cut: set[tuple[int, int]] = set()
        self.delay = 0.0
        self.refuses = False
        self.places: dict[str, int] = {}
        self._targets = targets
        self._selector = selectors.DefaultSelector()
        self._listeners = [socket.create_server(("127.0.0.1", 0), backlog=64) for _ in targets]
        self.ports: list[int] = [one.getsockname()[1] for one in self._listeners]
        for place, listener in enumerate(self._listeners):
            listener.setblocking(False)
            self._selector.register(listener, selectors.EVENT_READ, place)
        self._ends: dict[socket.socket, _End] = {}
        self._closed = False
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def isolate(self, place: int) -> None:
        """Drop all data to and from a node."""
        for other in range(len(self._targets)):
            self.cut |= {(place, other), (other, place)}

    def heal(self) -> None:
        """Restore the network for new connections. Connections that were cut stay dead."""
        for end in tuple(self._ends.values()):
            # Data that was sent during the cut may still be unread, and must be dropped too.
            end.deaf = end.deaf or self._is_cut(end)
        self.cut.clear()
        self.refuses = False

    def close(self) -> None:
        """Stop the proxy and close all its sockets."""
        self._closed = True
        self._thread.join(5.0)

    def _run(self) -> None:
        while not self._closed:
            wait = 0.002 if any(end.waiting for end in self._ends.values()) else 0.02
            for key, _ in self._selector.select(wait):
                if isinstance(key.data, int):
                    self._accept(key.fileobj, key.data)
                else:
                    self._read(key.data)
            self._deliver()
        for one in [*self._ends, *self._listeners]:
            one.close()

    def _accept(self, listener: Any, place: int) -> None:
        with suppress(OSError):
            caller, _ = listener.accept()
            if self.refuses:
                caller.close()
                return
            try:
                called = socket.create_connection(("127.0.0.1", self._targets[place]), 1.0)
            except OSError:
                caller.close()
                return
            for own, other, way in (
                (caller, called, ["", place]),
                (called, caller, [place, ""]),
            ):
                own.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                end = self._ends[own] = _End(own, other, way)
                self._selector.register(own, selectors.EVENT_READ, end)

    def _read(self, end: _End) -> None:
        try:
            data = end.own.recv(PIECE)
        except OSError:
            data = b""
        if data and end.way[0] == "":
            first = _FIRST.match(data)
            if first is not None:
                end.way[0] = self._ends[end.other].way[1] = first[1].decode()
        end.deaf = end.deaf or self._is_cut(end)
        if data and end.deaf:
            return
        end.waiting.append((time.monotonic() + self.delay, data))
        if not data:
            self._selector.unregister(end.own)

    def _is_cut(self, end: _End) -> bool:
        return tuple(map(self._place, end.way)) in self.cut

    def _place(self, node: int | str) -> int:
        return node if isinstance(node, int) else self.places.get(node, -1)

    def _deliver(self) -> None:
        now = time.monotonic()
        for end in tuple(self._ends.values()):
            while end.waiting and end.waiting[0][0] <= now:
                _, data = end.waiting.popleft()
                try:
                    end.other.sendall(data)
                except OSError:
                    data = b""
                if not data:
                    self._end(end)
                    break

    def _end(self, end: _End) -> None:
        for one in (end.own, end.other):
            self._ends.pop(one, None)
            with suppress(KeyError, ValueError):
                self._selector.unregister(one)
            one.close()


class NodeSet:
    """The base class for a replica set of real nodes. As a context manager, it kills them on exit.

    :param processes: the nodes, not yet started.
    :param addresses: the address at which each node is reached by its peers.
    :ivar pauses: how often any node has been paused or resumed.
    """

    def __init__(self, processes: list[Process], addresses: list[str]) -> None:
        self.processes = processes
        self.pauses = 0
        self.addresses = addresses

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for process in self.processes:
            if process.child is not None:
                with suppress(OSError):
                    process.send_signal(signal.SIGCONT)
                process.kill()
            if error is not None and process.starts:
                print(f"--- {process.directory.name}:\n{process.log[-3000:]}")
        self.close_network()

    def close_network(self) -> None:
        """Tear down the network between the nodes. Subclasses override this method."""

    def heal(self) -> None:
        """Undo all network faults. Subclasses override this method."""

    def started(self, place: int) -> None:
        """React to a node having started. Subclasses may override this method."""

    # -- starting and stopping -----------------------------------------------------------------

    def start(self, *places: int) -> None:
        """Start the given nodes one after another, or all nodes if none is given."""
        for place in places or range(len(self.processes)):
            self.processes[place].start()
            self.started(place)

    def keep_http_ports(self) -> list[str]:
        """Give each node an HTTP port that stays the same across restarts, and return the URLs."""
        for process, port in zip(self.processes, free_ports(len(self.processes)), strict=True):
            process.variables["NUN_HTTP_ADDR"] = f"127.0.0.1:{port}"
        return [f"http://{one.variables['NUN_HTTP_ADDR']}/" for one in self.processes]

    def start_at_once(self) -> None:
        """Start all nodes at the same time."""
        for process in self.processes:
            process.launch()
        for place, process in enumerate(self.processes):
            process.wait_until_ready()
            self.started(place)

    def form(self) -> int:
        """Start all nodes, wait until they form a replica set, and return the primary's position in
        ``processes``."""
        self.start()
        self.wait_until_formed()
        return self.primary()

    def kill(self, place: int) -> None:
        """Kill a node with SIGKILL."""
        self.processes[place].kill()

    def pause(self, place: int) -> None:
        """Pause a node with SIGSTOP."""
        self.pauses += 1
        self.processes[place].send_signal(signal.SIGSTOP)

    def go_on(self, place: int) -> None:
        """Resume a paused node."""
        self.processes[place].send_signal(signal.SIGCONT)
        self.pauses += 1

    def mend(self) -> None:
        """Heal the network, start or resume all nodes, and wait for the replica set to form."""
        self.heal()
        for place, process in enumerate(self.processes):
            if process.child is None:
                self.start(place)
            else:
                self.go_on(place)
        self.wait_until_formed()

    def forget(self) -> None:
        """Heal the network, kill all nodes and delete their data."""
        self.heal()
        for process in self.processes:
            if process.child is not None:
                process.kill()
            shutil.rmtree(process.data, ignore_errors=True)

    @property
    def running(self) -> list[int]:
        """The positions in ``processes`` of the running nodes."""
        return [place for place, one in enumerate(self.processes) if one.child is not None]

    # -- inspection ----------------------------------------------------------------------------

    def admin(self, place: int, *commands: str) -> Lines:
        """Connect to a node as the admin, run commands that must succeed, and return the client."""
        client = self.processes[place].tcp()
        for command in (f"auth {USER} {PASSWORD}", *commands):
            response = client.ask(command)
            assert response[-1] == b"ok \n", (command, response)
        return client

    def state(self, place: int) -> dict[str, Any]:
        """Return a node's ``cluster-state`` as parsed JSON."""
        client = self.processes[place].tcp()
        try:
            client.ask(f"auth {USER} {PASSWORD}")
            reported = client.ask("cluster-state json")[0]
        finally:
            client.close()
        state: dict[str, Any] = json.loads(reported.partition(b" ")[2])
        return state

    def role(self, place: int) -> str:
        """Return the role that a node reports for itself."""
        return str(next(r["role"] for r in self.state(place)["replicas"] if r["is_self"]))

    def primaries(self) -> list[int]:
        """Return the positions in ``processes`` of the nodes that report themselves as the
        primary."""
        return [place for place in self.running if self.role(place) == "Primary"]

    def primary(self, limit: float = LIMIT) -> int:
        """Wait until there is exactly one primary, and return its position in ``processes``."""
        found: list[int] = []

        def there_is_one() -> bool:
            found[:] = self.primaries()
            return len(found) == 1

        wait_until(there_is_one, "a primary", limit)
        return found[0]

    def wait_until_formed(self, limit: float = LIMIT) -> None:
        """Wait until all running nodes are connected members that follow the same primary."""
        wait_until(self._is_formed, "the nodes to be one set", limit)

    def _is_formed(self) -> bool:
        states = [self.state(place) for place in self.running]
        return (
            len({(state["set_id"], state["epoch"], state["primary"]) for state in states}) == 1
            and all(state["formed"] and state["primary"] for state in states)
            and all(self._sees_all(state) for state in states)
        )

    def _sees_all(self, state: dict[str, Any]) -> bool:
        there = {self.addresses[place] for place in self.running}
        return all(
            replica["member"] and replica["connected"]
            for replica in state["replicas"]
            if replica["address"] in there
        )

    def wait_until_equal(self, limit: float = LIMIT) -> None:
        """Wait until the logs of all running nodes end at the same position."""

        def ends() -> bool:
            states = [self.state(place) for place in self.running]
            return len({(s["set_id"], s["epoch"], s["last"]) for s in states}) == 1

        wait_until(ends, "the logs to be the same", limit)

    def everywhere(self, ask: Callable[[Lines], object]) -> Iterator[object]:
        """Call ``ask`` with an admin connection to each running node, and yield the results."""
        for place in self.running:
            client = self.admin(place)
            yield ask(client)
            client.close()


class Nodes(NodeSet):
    """A replica set on the loopback interface, whose nodes are connected through a ``Switch``, a
    proxy that can cut and delay their traffic.

    :param direct: whether the nodes bypass the proxy. Use this if a node stops reading, because the
        proxy would then block all traffic.
    :param settings: additional environment variables for all nodes.
    """

    def __init__(self, where: Path, size: int = 3, direct: bool = False, **settings: str) -> None:
        ports = free_ports(size)
        self.switch = Switch(ports)
        addresses = [f"127.0.0.1:{port}" for port in (ports if direct else self.switch.ports)]
        processes = [
            Process(
                where / f"node-{place}",
                variables={
                    "NUN_TCP_ADDR": f"tcp:{port}:interface=127.0.0.1",
                    "NUN_EXTERNAL_ADDR": address,
                    "NUN_REPLICATE_ADDR": ",".join(addresses),
                    **settings,
                },
            )
            for place, (port, address) in enumerate(zip(ports, addresses, strict=True))
        ]
        super().__init__(processes, addresses)

    def started(self, place: int) -> None:
        """Tell the proxy the node's id, so that it can recognize the connections that the node
        opens."""
        saved = json.loads((self.processes[place].data / "node.json").read_text())
        self.switch.places[f"{saved['kept']['node_id']:016x}"] = place

    def heal(self) -> None:
        """Make the proxy stop dropping and delaying traffic."""
        self.switch.heal()
        self.switch.delay = 0.0

    def close_network(self) -> None:
        """Stop the proxy between the nodes."""
        self.switch.close()
