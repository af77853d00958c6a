"""A replica set whose nodes authenticate each other with certificates (NUN_PEER_CA)."""

import shutil
import signal
import socket
import ssl
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.inputs.certificates import Authority
from tests.support.processes.deadlines import (
    expect_in_time,
    require_ok,
)
from tests.support.processes.harness import (
    LIMIT,
    Lines,
    Process,
    no_trace_of_trouble,
    wait_until,
)
from tests.support.processes.ports import free_ports
from tests.support.processes.replica_set import NodeSet
from tests.support.processes.steady import steadily

FILES = ":privateKey=key.pem:certificate=cert.pem"
"""The endpoint options for a node's key and certificate, relative to its working directory."""
REFUSED = "refused because of their certificate (NUN_PEER_CA)"
SETTLED = 1.2
"""The seconds in which a refused node tries to connect several times."""


class Certified(Process):
    """A node whose TCP port uses TLS.

    :param authority: the CA file that the test's clients trust.
    """

    def __init__(self, where: Path, authority: Path, variables: dict[str, str]) -> None:
        super().__init__(where, variables=variables)
        self.trust = ssl.create_default_context(cafile=str(authority))

    def secured(self) -> ssl.SSLSocket:
        """Connect over TLS, and verify the node's certificate."""
        plain = socket.create_connection(self.address("TCP"), LIMIT)
        return self.trust.wrap_socket(plain, server_hostname="127.0.0.1")

    def tcp(self) -> Lines:
        """Connect over TLS, and consume the greeting."""
        return Lines(self.secured())

    def shown(self) -> int:
        """Return the serial number of the certificate that the node presents."""
        with self.secured() as connection:
            return int(str((connection.getpeercert() or {})["serialNumber"]), 16)


class CertifiedSet(NodeSet):
    """A replica set of three nodes with certificates, and a fourth node outside it.

    :ivar stranger: the fourth node, which is not started.
    """

    processes: list[Certified]  # type: ignore[assignment]  # they are made here

    def __init__(self, where: Path) -> None:
        self.where = where
        self.own, self.other = Authority(where / "ca"), Authority(where / "other", "other")
        self.ports = free_ports(4)
        created = [self._made(place) for place in range(4)]
        self.stranger = created.pop()
        super().__init__(created, [self.address(place) for place in range(3)])

    def address(self, place: int, files: str = FILES) -> str:
        """Return the TLS address at which other nodes reach a node."""
        return f"tls:127.0.0.1:{self.ports[place]}:trustRoots={self.own.directory}{files}"

    def close_network(self) -> None:
        """Kill the fourth node if it is running."""
        if self.stranger.child is not None:
            self.stranger.kill()

    def renew(self, place: int) -> None:
        """Issue a new certificate for a running node, and wait until the node has reloaded it."""
        process = self.processes[place]
        self.own.issue(process.directory)
        reloads = process.log.count("reloaded the certificate of ssl:")
        process.send_signal(signal.SIGHUP)
        wait_until(
            lambda: process.log.count("reloaded the certificate of ssl:") > reloads, "a line"
        )

    def standing(self) -> list[tuple[Any, ...]]:
        """Return each member's view of the replica set: its id, epoch, primary and last entry."""
        states = [self.state(place) for place in range(3)]
        return [
            (state["set_id"], state["epoch"], state["primary"], state["last"]) for state in states
        ]

    def afresh(self) -> None:
        """Erase all data, issue valid certificates, and form a new replica set of three nodes."""
        if self.stranger in self.processes:
            self.processes.remove(self.stranger)
            self.addresses.pop()
        self.close_network()
        self.forget()
        shutil.rmtree(self.stranger.data, ignore_errors=True)
        for process in (*self.processes, self.stranger):
            self.own.issue(process.directory)
            process.variables["NUN_REPLICATE_ADDR"] = self._replicas()
        self.form()

    def _replicas(self) -> str:
        return ",".join(self.address(other) for other in range(3))

    def _made(self, place: int) -> Certified:
        self.own.issue(self.where / f"node-{place}")
        return Certified(
            self.where / f"node-{place}",
            self.own.file,
            {
                "NUN_TCP_ADDR": f"ssl:{self.ports[place]}:interface=127.0.0.1:privateKey=key.pem"
                ":certKey=cert.pem",
                "NUN_EXTERNAL_ADDR": self.address(place),
                "NUN_REPLICATE_ADDR": self._replicas(),
                "NUN_PEER_CA": str(self.own.file),
            },
        )


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CertifiedSet]:
    """A formed replica set that the tests share. The last test adds a fourth member."""
    with CertifiedSet(tmp_path_factory.mktemp("certified")) as nodes:
        nodes.form()
        yield nodes


@steadily(CertifiedSet.afresh)
def test_replication_failover_and_certificate_renewal_work_with_peer_certificates(
    nodes: CertifiedSet,
) -> None:
    """A write on one node reaches a watcher on another, also after a renewal and a failover."""
    primary = nodes.primary()
    one, other = (place for place in range(3) if place != primary)
    writer = nodes.admin(one, "create-db d t", "use-db d t")
    watcher = nodes.admin(other, "use-db d t", "watch k")

    def written_and_seen(value: str) -> None:
        require_ok(writer.ask(f"set k {value}"))
        assert watcher.line() == f"changed k {value}\n".encode()
        assert watcher.line().startswith(b"changed-version k ")

    written_and_seen("1")
    before = nodes.processes[one].shown()
    nodes.renew(one)
    assert nodes.processes[one].shown() != before
    written_and_seen("2")
    nodes.kill(primary)
    assert nodes.primary() in (one, other)
    written_and_seen("3")
    nodes.start(primary)
    nodes.wait_until_formed()
    nodes.wait_until_equal()
    with nodes.admin(primary, "use-db d t") as client:
        assert client.ask("get k")[0] == b"value 3\n"
    writer.close()
    watcher.close()
    for process in nodes.processes:
        assert REFUSED not in process.log
        assert "failed TLS handshakes" not in process.log
        no_trace_of_trouble(process.log)


@steadily(CertifiedSet.afresh)
def test_a_node_without_a_valid_certificate_is_refused_and_disturbs_no_member(
    nodes: CertifiedSet,
) -> None:
    """The node first has no certificate, then one from another CA, and finally a valid one."""
    before = nodes.standing()
    stranger, bare = nodes.stranger, ",".join(nodes.address(other, "") for other in range(3))

    def refused(on_its_side: str, on_the_others: str) -> None:
        """Wait until both sides have logged the refusal, and check that neither repeats it."""
        for process in nodes.processes:
            wait_until(lambda process=process: on_the_others in process.log, on_the_others)
        wait_until(lambda: stranger.log.count(on_its_side) == 3, on_its_side)
        time.sleep(SETTLED)
        assert [process.log.count(on_the_others) for process in nodes.processes] == [1, 1, 1]
        # The refused node logs one line for each member's address.
        assert stranger.log.count(on_its_side) == 3

    with_files = stranger.variables["NUN_REPLICATE_ADDR"]
    stranger.variables["NUN_REPLICATE_ADDR"] = bare
    stranger.start()
    refused("give the address as tls:host:port:certificate=FILE", ": no certificate: ")
    stranger.kill()
    stranger.variables["NUN_REPLICATE_ADDR"] = with_files
    nodes.other.issue(stranger.directory)
    stranger.start()
    refused(
        "unknown ca",
        "a certificate that cannot be used: ",
    )
    expect_in_time(nodes.standing() == before, "no election")
    for process in (*nodes.processes, stranger):
        no_trace_of_trouble(process.log)
        assert "SSL routines" not in process.log
    # With a valid certificate the node joins, and nothing has to be restarted.
    nodes.processes.append(stranger)
    nodes.addresses.append(nodes.address(3))
    nodes.renew(3)
    nodes.wait_until_formed()
    wait_until(lambda: stranger.log.count("is reachable again") == 3, "a line for each address")
    after = nodes.standing()
    assert [one[0] for one in after] == [one[0] for one in before]
    expect_in_time([one[:3] for one in after] == [one[:3] for one in before], "no election")
