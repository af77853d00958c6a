"""Each TLS listener sends the intermediate certificates, so a client needs only the root."""

import signal
import socket
import ssl
from pathlib import Path

from tests.support.inputs.certificates import Authority
from tests.support.processes.command_line import CREDENTIALS, nun_db
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import LIMIT, wait_until
from tests.support.processes.ports import free_ports
from tests.support.processes.workers import paused, worker_of


def issue_full_chain(root: Authority, place: Path, name: str) -> str:
    """Issue a certificate through a new intermediate authority, and return an endpoint for it."""
    intermediate = Authority(place / name, name, parent=root)
    key, certificate = intermediate.issue(place)
    full_chain = place / "fullchain.pem"
    full_chain.write_bytes(certificate.read_bytes() + intermediate.file.read_bytes())
    return f"ssl:0:interface=127.0.0.1:privateKey={key}:certKey={full_chain}"


def verified_issuer(address: tuple[str, int], root: Authority) -> str:
    """Make a handshake that trusts only the root, and return who has signed the certificate."""
    trust = ssl.create_default_context(cafile=root.file)
    with (
        socket.create_connection(address, LIMIT) as plain,
        trust.wrap_socket(plain, server_hostname="127.0.0.1") as connection,
    ):
        return connection.getpeercert()["issuer"][0][0][1]


def test_each_port_and_each_worker_sends_the_chain_also_after_a_reload(
    start: Start, tmp_path: Path
) -> None:
    root = Authority(tmp_path / "root")
    endpoint = issue_full_chain(root, tmp_path, "first")
    variables = dict.fromkeys(("NUN_TCP_ADDR", "NUN_WS_ADDR", "NUN_HTTP_ADDR"), endpoint)
    node = start("--workers", "2", variables=variables)
    worker = worker_of(node)

    def issuers() -> set[str]:
        found = {verified_issuer(node.address("TCP"), root)}
        for other in (node.pid, worker):
            with paused(other):
                found.add(verified_issuer(node.address("WebSocket"), root))
                found.add(verified_issuer(node.address("HTTP"), root))
        return found

    assert issuers() == {"first"}
    issue_full_chain(root, tmp_path, "second")
    node.send_signal(signal.SIGHUP)
    wait_until(lambda: issuers() == {"second"}, "the new certificate")
    url = "https://{}:{}".format(*node.address("HTTP"))
    status = nun_db("--host", url, "--ca-file", str(root.file), *CREDENTIALS, "status")
    assert status.returncode == 0, status.stderr


def test_the_port_that_verifies_peers_sends_the_chain(start: Start, tmp_path: Path) -> None:
    root = Authority(tmp_path / "root")
    endpoint = issue_full_chain(root, tmp_path, "first")
    node = start(variables={"NUN_TCP_ADDR": endpoint, "NUN_PEER_CA": str(root.file)})
    assert verified_issuer(node.address("TCP"), root) == "first"


def test_a_node_that_connects_to_a_peer_sends_its_chain(start: Start, tmp_path: Path) -> None:
    root = Authority(tmp_path / "root")
    endpoint = issue_full_chain(root, tmp_path, "first")
    files = "trustRoots=../root:certificate=../fullchain.pem:privateKey=../key.pem"
    addresses = {port: f"tls:127.0.0.1:{port}:{files}" for port in free_ports(2)}
    shared = {"NUN_PEER_CA": str(root.file), "NUN_REPLICATE_ADDR": ",".join(addresses.values())}
    nodes = []
    for port, address in addresses.items():
        listener = endpoint.replace("ssl:0:", f"ssl:{port}:")
        own = {"NUN_TCP_ADDR": listener, "NUN_EXTERNAL_ADDR": address}
        nodes.append(start(variables=shared | own))
    wait_until(lambda: all("is formed" in node.log for node in nodes), "the replica set")
