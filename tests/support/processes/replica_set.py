"""A replica set of real nodes, connected through proxies that can cut and delay their traffic.

The proxies form the *switch*. Each node advertises a port of the switch as its address, so all
peer connections pass through it, and the first line of a connection identifies the caller. When a
route is cut, the switch silently discards its data, like a firewall. A connection that has lost
data stays dead. A node's *place* is its position in the list of nodes.
"""

import json
import re
import shutil
import signal
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.support.processes.deadlines import (
    expect_in_time,
    require_ok,
    wait_within,
)
from tests.support.processes.fault_proxy import FaultProxy
from tests.support.processes.harness import LIMIT, PASSWORD, USER, Lines, Process, wait_until
from tests.support.processes.ports import free_ports

FAILOVER_SECONDS = 8.0
"""The deadline for replacing a lost primary."""
_FIRST = re.compile(rb"peer \d+ ([0-9a-f]{16})")


class Switch:
    """A ``FaultProxy`` in front of each node, with faults by pair of nodes.

    :param targets: the real port of each node.
    :ivar cut: the (sender, receiver) pairs between which all data is dropped.
    :ivar places: the place of each node, by the id in its handshake.
    """

    def __init__(self, targets: list[int]) -> None:
        self.cut: set[tuple[int, int]] = set()
        self.places: dict[str, int] = {}
        self._proxies = [
            FaultProxy(port, partial(self._is_cut, place)) for place, port in enumerate(targets)
        ]
        self.ports = [proxy.port for proxy in self._proxies]

    def isolate(self, place: int) -> None:
        """Drop all data to and from a node."""
        for other in range(len(self.ports)):
            self.cut |= {(place, other), (other, place)}

    def refuse(self) -> None:
        """Close all connections until :meth:`heal` is called, as if the nodes were down."""
        for proxy in self._proxies:
            proxy.switch("refuses")

    def set_delay(self, seconds: float) -> None:
        """Set the latency of all data."""
        for proxy in self._proxies:
            proxy.request_delay = proxy.response_delay = seconds

    def heal(self) -> None:
        """Restore the network for new connections. Connections that were cut stay dead."""
        for proxy in self._proxies:
            # Data that was sent during the cut may still be unread, and must be dropped too.
            proxy.mute_cut_connections()
            proxy.switch("open")
        self.cut.clear()

    def close(self) -> None:
        """Stop the proxies and close all their sockets."""
        for proxy in self._proxies:
            proxy.close()

    def _is_cut(self, called: int, greeting: bytes, is_response: bool) -> bool:
        handshake = _FIRST.match(greeting)
        caller = self.places.get(handshake[1].decode()) if handshake else None
        route = (called, caller) if is_response else (caller, called)
        return route in self.cut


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
            require_ok(client.ask(command), command)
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

    def successor(self, former: int) -> int:
        """Wait for a primary other than ``former``, which may be paused, and return its place.
        The caller must run under ``steadily``."""
        others = [place for place in self.running if place != former]
        found: list[int] = []

        def there_is_one() -> bool:
            found[:] = [place for place in others if self.role(place) == "Primary"]
            return len(found) == 1

        wait_within(there_is_one, "another primary", FAILOVER_SECONDS)
        return found[0]

    def expect_primary(self, place: int, epoch: int | None = None) -> None:
        """Expect that no further election has happened. The caller must run under ``steadily``."""
        is_same = self.primary() == place and epoch in (None, self.state(place)["epoch"])
        expect_in_time(is_same, f"node {place} to stay the primary")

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
        self.switch.set_delay(0.0)

    def close_network(self) -> None:
        """Stop the proxy between the nodes."""
        self.switch.close()
