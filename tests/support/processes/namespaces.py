"""Runs each node in its own network namespace, as if it were on a separate machine.

::

    nun-PID-0 ──veth──┐
    nun-PID-1 ──veth──┤ bridge nunPID ── 198.18.N.254, where the tests and their clients are
    nun-PID-2 ──veth──┘

A route is cut by an iptables rule that drops its packets, as a firewall does. Neither end is
notified, TCP retransmits with backoff, and connection attempts time out. The names of namespaces
and bridges contain the creator's process id, so concurrent runs do not collide, and the next run
can delete whatever a killed run has left behind.
"""

import ctypes
import functools
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support.processes.harness import LIMIT, Process
from tests.support.processes.replica_set import NodeSet

PORT = 3014
CLONE_NEWNET = 0x40000000
_OURS = re.compile(r"\bnun-?(\d+)(?:-\d+)?\b")


class CannotRun(Exception):
    """A command failed. The message contains the command and its error output."""


def _run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT)
    if done.returncode != 0:
        raise CannotRun(f"{' '.join(command)}: {done.stderr.strip()}")
    return done.stdout


def _add_bucket(interface: str, rate: str) -> None:
    """Pass the packets that leave an interface through a token bucket with a queue of 200 ms."""
    # Otherwise the bucket would get packets that are larger than its burst.
    _run("ip", "link", "set", interface, "gso_max_size", "1500")
    bucket = "tbf", "rate", rate, "burst", "4kb", "latency", "200ms"
    _run("tc", "qdisc", "replace", "dev", interface, "root", *bucket)


@functools.cache
def why_not() -> str | None:
    """Return the reason why network namespaces are unavailable, or None if they work."""
    if os.geteuid() != 0:
        return "network namespaces take root"
    for program, package in (("ip", "iproute2"), ("iptables", "iptables")):
        if shutil.which(program) is None:
            return f"there is no {program} here (Debian: {package})"
    try:
        _run("unshare", "--net", "true")
        # A new interface outside a private network would abort the requests of a running Chromium.
        with private_network():
            Network(1).close()
    except CannotRun as error:
        return f"this system has no network namespaces: {error}"
    return None


def sweep() -> None:
    """Delete the namespaces and bridges left behind by test processes that no longer exist."""
    for kind, listed in (("netns", ("ip", "netns")), ("link", ("ip", "-o", "link"))):
        for found in _OURS.finditer(_run(*listed)):
            if not Path(f"/proc/{found[1]}").exists():
                with suppress(CannotRun):
                    _run("ip", kind, "delete", found[0])


@contextmanager
def _restored_namespace() -> Iterator[None]:
    """Return this thread to its current network namespace when the block ends."""
    with open("/proc/thread-self/ns/net") as original:
        try:
            yield
        finally:
            assert ctypes.CDLL(None).setns(original.fileno(), CLONE_NEWNET) == 0


@contextmanager
def private_network() -> Iterator[None]:
    """Give this thread and what it starts only a loopback interface, with all ports free."""
    with _restored_namespace():
        assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0
        _run("ip", "link", "set", "lo", "up")
        yield


@contextmanager
def ipv6_network(where: Path, names: Sequence[str]) -> Iterator[tuple[str, ...]]:
    """Enter a private network that has no IPv4 address, and one IPv6 address for each name.

    :param where: a directory for the hosts file.
    :return: the wrapper command under which a program knows the names.
    """
    hosts = {f"fd00::{number}": name for number, name in enumerate(names, 1)}
    hosts_file = where / "hosts"
    hosts_file.write_text("".join(f"{host} {name}\n" for host, name in hosts.items()))
    with private_network():
        _run("ip", "-4", "address", "flush", "dev", "lo")
        for host in hosts:
            _run("ip", "address", "add", f"{host}/128", "dev", "lo", "nodad")
        script = 'mount --bind "$0" /etc/hosts && exec "$@"'
        yield "unshare", "--mount", "sh", "-c", script, str(hosts_file)


class Network:
    """Several network namespaces that are connected by one bridge.

    :ivar names: the names of the namespaces.
    :ivar hosts: the IP address of each namespace.
    :ivar bridge_address: the IP address at which the namespaces reach the tests.
    """

    def __init__(self, size: int) -> None:
        sweep()
        me = os.getpid()
        self._bridge = f"nun{me}"
        self.names = [f"nun-{me}-{place}" for place in range(size)]
        taken = set(re.findall(r"198\.18\.(\d+)\.", _run("ip", "-o", "address")))
        # Pick an unused subnet from the range reserved for benchmarks (RFC 2544). The search starts
        # at an offset from the process id, so that simultaneous runs pick different ones.
        nets = [(me + n) % 256 for n in range(256)]
        net = next(f"198.18.{n}" for n in nets if str(n) not in taken)
        self.hosts = [f"{net}.{place + 1}" for place in range(size)]
        self.bridge_address = f"{net}.254"
        try:
            _run("ip", "link", "add", self._bridge, "type", "bridge")
            _run("ip", "address", "add", f"{self.bridge_address}/24", "dev", self._bridge)
            _run("ip", "link", "set", self._bridge, "up")
            for place in range(size):
                self._add(place)
        except BaseException:
            self.close()
            raise

    def _add(self, place: int) -> None:
        name, outer = self.names[place], f"{self._bridge}-{place}"
        _run("ip", "netns", "add", name)
        _run("ip", "link", "add", outer, "type", "veth", "peer", "name", "eth0", "netns", name)
        _run("ip", "link", "set", outer, "master", self._bridge, "up")
        for words in (
            ("address", "add", f"{self.hosts[place]}/24", "dev", "eth0"),
            ("link", "set", "eth0", "up"),
            ("link", "set", "lo", "up"),
        ):
            _run("ip", "-n", name, *words)
        # Fail now, instead of during a test, if iptables does not work.
        self._iptables(place, "-F", "INPUT")

    def close(self) -> None:
        """Delete the namespaces and the bridge, even if they were only partly created."""
        for name in self.names:
            with suppress(CannotRun):
                _run("ip", "netns", "delete", name)
        with suppress(CannotRun):
            _run("ip", "link", "delete", self._bridge)

    def _iptables(self, place: int, *words: str) -> None:
        _run("ip", "netns", "exec", self.names[place], "iptables", "-w", *words)

    @contextmanager
    def inside(self, place: int) -> Iterator[None]:
        """Move this thread to a host, so that the processes that it starts run there."""
        with _restored_namespace(), open(f"/run/netns/{self.names[place]}") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET) == 0
            yield

    # -- faults --------------------------------------------------------------------------------

    def cut(self, sender: int, receiver: int) -> None:
        """Drop all packets from ``sender`` to ``receiver``."""
        self._iptables(receiver, "-A", "INPUT", "-s", self.hosts[sender], "-j", "DROP")

    def part(self, one: int, other: int) -> None:
        """Drop all packets between two hosts, in both directions."""
        self.cut(one, other)
        self.cut(other, one)

    def isolate(self, place: int) -> None:
        """Drop all packets between one host and all other hosts."""
        for other in range(len(self.hosts)):
            if other != place:
                self.part(place, other)

    def silence(self, place: int) -> None:
        """Drop all IP packets of a host, including those to and from the tests.

        The host still responds to ARP. Otherwise its neighbours would soon get the error "no route
        to host", which the network of a cloud does not send.
        """
        self._iptables(place, "-A", "OUTPUT", "-o", "eth0", "-j", "DROP")
        self._iptables(place, "-A", "INPUT", "-i", "eth0", "-j", "DROP")

    def limit(self, place: int, rate: str) -> None:
        """Pass the packets for a host through a token bucket, with a rate such as ``400kbit``."""
        _add_bucket(f"{self._bridge}-{place}", rate)

    def limit_uplink(self, place: int, rate: str) -> None:
        """Pass the packets from a host through a token bucket, as :meth:`limit` does."""
        with self.inside(place):
            _add_bucket("eth0", rate)

    def signal(self, place: int, number: int) -> None:
        """Send a signal to all processes of a host."""
        signalled = {os.getpid()}
        # A process may start a child just before it gets the signal.
        while pids := self._pids(place) - signalled:
            for pid in sorted(pids):
                with suppress(ProcessLookupError):
                    os.kill(pid, number)
            signalled |= pids

    def _pids(self, place: int) -> set[int]:
        return {int(pid) for pid in _run("ip", "netns", "pids", self.names[place]).split()}

    def heal(self) -> None:
        """Stop dropping packets."""
        for place in range(len(self.hosts)):
            self._iptables(place, "-F")


class FarNodes(NodeSet):
    """A replica set whose nodes each run in their own network namespace.

    :param settings: additional environment variables for all nodes.
    """

    def __init__(self, where: Path, size: int = 3, **settings: str) -> None:
        self.network = Network(size)
        addresses = [f"{host}:{PORT}" for host in self.network.hosts]
        processes = [
            Process(
                where / f"node-{place}",
                variables={
                    "NUN_TCP_ADDR": f"tcp:{PORT}:interface={host}",
                    "NUN_EXTERNAL_ADDR": f"{host}:{PORT}",
                    "NUN_REPLICATE_ADDR": ",".join(addresses),
                    **settings,
                },
                before=("ip", "netns", "exec", self.network.names[place]),
            )
            for place, host in enumerate(self.network.hosts)
        ]
        super().__init__(processes, addresses)

    def heal(self) -> None:
        """Stop dropping packets."""
        self.network.heal()

    def close_network(self) -> None:
        """Delete the namespaces."""
        self.network.close()
