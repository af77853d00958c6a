"""The endpoints on which a real node listens, and how a start fails.

A node that cannot start prints the reason in one sentence, exits with status 1, and releases its
data directory.
"""

import datetime
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from tests.support.inputs.certificates import DAY, Authority
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import (
    LIMIT,
    OK,
    Frames,
    Lines,
    Process,
    clean_environment,
    no_trace_of_trouble,
    over_tls,
    read_to_end,
    run_to_end,
    wait_until,
)
from tests.support.processes.platforms import needs_proc

# -- listening -------------------------------------------------------------------------------------


def _request(connection: socket.socket, body: bytes) -> bytes:
    """Send a POST on an open connection, and return the body of the response."""
    connection.sendall(
        b"POST / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%b"
        % (len(body), body)
    )
    head, _, response = read_to_end(connection).partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200 ")
    return response


def _converse(line: Lines, frames: Frames) -> None:
    """Write a large value over TCP, and check that a WebSocket watcher receives it."""
    with line, frames:
        assert line.ask("auth admin s3cr3t-pwd")[0] == b"valid auth\n"
        assert line.ask("create-db d tok") == [b"create-db success\n", OK]
        assert line.ask("use-db d tok") == [OK]
        assert frames.ask("use-db d tok") == [OK]
        assert frames.ask("watch k") == [OK]
        assert line.ask("set k " + "v" * 300_000) == [OK]
        assert frames.text() == b"changed k " + b"v" * 300_000 + b"\n"
        assert frames.text().startswith(b"changed-version k 0 v")
        assert line.ask("get k") == [b"value " + b"v" * 300_000 + b"\n", OK]


@pytest.fixture
def short_path() -> Iterator[Path]:
    """A directory with a short path, because a Unix socket's path is limited to about 100 bytes."""
    path = Path(f"/tmp/nuntwist-{os.getpid()}")
    path.mkdir(mode=0o700)
    yield path
    shutil.rmtree(path)


def _unix(path: Path) -> socket.socket:
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(LIMIT)
    connection.connect(str(path))
    return connection


def test_every_transport_works_on_a_unix_socket(start: Start, short_path: Path) -> None:
    names = {"NUN_TCP_ADDR": "t.sock", "NUN_WS_ADDR": "w.sock", "NUN_HTTP_ADDR": "h.sock"}
    paths = {variable: short_path / name for variable, name in names.items()}
    node = start(variables={variable: f"unix:{path}" for variable, path in paths.items()})

    def talk() -> None:
        line = Lines(_unix(paths["NUN_TCP_ADDR"]))
        assert line.ask("ping") == [b"pong\n", OK]
        line.close()
        with _unix(paths["NUN_HTTP_ADDR"]) as connection:
            assert _request(connection, b"ping") == b"pong\n"

    _converse(Lines(_unix(paths["NUN_TCP_ADDR"])), Frames(_unix(paths["NUN_WS_ADDR"])))
    talk()
    for path in paths.values():
        assert str(path) in node.log
    # The socket files of a killed node do not prevent a restart, and a clean stop removes them.
    node.kill()
    node.start()
    talk()
    assert node.stop() == 0
    no_trace_of_trouble(node.log)
    assert list(short_path.iterdir()) == []


@pytest.fixture
def certificate(tmp_path: Path) -> tuple[Path, Path]:
    """The files of a private key and its self-signed certificate."""
    return new_certificate(tmp_path)


def new_certificate(where: Path) -> tuple[Path, Path]:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "localhost")])
    now = datetime.datetime.now(datetime.UTC)
    created = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=1))
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    key_path, certificate_path = where / "key.pem", where / "certificate.pem"
    key_path.write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    certificate_path.write_bytes(created.public_bytes(pem))
    return key_path, certificate_path


def test_every_transport_works_over_tls(start: Start, certificate: tuple[Path, Path]) -> None:
    key, cert = certificate
    endpoint = f"ssl:0:privateKey={key}:certKey={cert}:interface=127.0.0.1"
    names = ("NUN_TCP_ADDR", "NUN_WS_ADDR", "NUN_HTTP_ADDR")
    node = start(variables=dict.fromkeys(names, endpoint))

    def connect(what: str) -> ssl.SSLSocket:
        return over_tls(socket.create_connection(node.address(what), LIMIT))

    _converse(Lines(connect("TCP")), Frames(connect("WebSocket")))
    with connect("HTTP") as connection:
        assert _request(connection, b"use-db d tok; get nothing") == b"empty;value <Empty>\n"
    # A client without TLS does no harm, and a shutdown closes an open TLS connection cleanly.
    with socket.create_connection(node.address("TCP"), LIMIT) as plain:
        plain.sendall(b"use-db d tok\n")
        assert b"ok" not in read_to_end(plain)
    lines = Lines(connect("TCP"))
    lines.send(b"".join(b"ping\n" for _ in range(1_000)))
    for _ in range(1_000):
        assert lines.response() == [b"pong\n", OK]
    node.send_signal(signal.SIGTERM)
    assert lines.rest() == b""
    lines.close()
    assert node.wait() == 0
    no_trace_of_trouble(node.log)


def test_sighup_reloads_a_certificate_and_keeps_the_old_one_if_it_is_unusable(
    start: Start, certificate: tuple[Path, Path], tmp_path: Path
) -> None:
    key, cert = certificate
    endpoint = f"ssl:0:privateKey={key}:certKey={cert}:interface=127.0.0.1"
    node = start(variables={"NUN_TCP_ADDR": endpoint, "NUN_WS_ADDR": endpoint})

    def shown(what: str) -> bytes:
        with over_tls(socket.create_connection(node.address(what), LIMIT)) as connection:
            return connection.getpeercert(binary_form=True) or b""

    def hang_up(times: int, said: str) -> None:
        node.send_signal(signal.SIGHUP)
        wait_until(lambda: node.log.count(said) == times, said)

    first = shown("TCP")
    there = Lines(over_tls(socket.create_connection(node.address("TCP"), LIMIT)))
    new_certificate(tmp_path)
    assert shown("TCP") == shown("WebSocket") == first
    hang_up(2, "reloaded the certificate of ssl:0")
    second = shown("TCP")
    assert second != first
    assert shown("WebSocket") == second
    cert.write_bytes(b"rubbish")
    hang_up(2, "be PEM files without a byte order mark; the previous one stays in use")
    key.unlink()
    hang_up(2, "no such file or directory; the previous one stays in use")
    assert shown("TCP") == shown("WebSocket") == second
    assert there.ask("ping") == [b"pong\n", OK]
    there.close()
    # An expired certificate is loaded anyway, with a warning for the operator.
    Authority(tmp_path / "ca").issue(tmp_path, ends=-DAY / 2)
    (tmp_path / "cert.pem").rename(cert)
    hang_up(2, " is valid from 20")
    assert node.stop() == 0
    assert "Traceback" not in node.log


def test_sighup_does_not_stop_a_node_without_certificates(start: Start) -> None:
    node = start()
    node.send_signal(signal.SIGHUP)
    wait_until(lambda: "there are none" in node.log, "a line in the log")
    assert node.post("ping") == "pong\n"


def test_a_transport_can_have_several_listeners_or_none(start: Start) -> None:
    both = "tcp:0:interface=127.0.0.1,127.0.0.1:0"
    node = start(variables={"NUN_TCP_ADDR": both, "NUN_WS_ADDR": "off", "NUN_HTTP_ADDR": ""})
    ports = re.findall(r"listening for TCP on 127\.0\.0\.1:(\d+)", node.log)
    assert len(set(ports)) == 2
    assert "listening for HTTP" not in node.log
    assert "listening for WebSocket" not in node.log
    for port in ports:
        with Lines(socket.create_connection(("127.0.0.1", int(port)), LIMIT)) as client:
            assert client.ask("ping") == [b"pong\n", OK]


def test_every_transport_works_over_ipv6(start: Start) -> None:
    with socket.socket(socket.AF_INET6) as probe:
        try:
            probe.bind(("::1", 0))
        except OSError:
            pytest.skip("this machine has no IPv6 loopback")
    names = ("NUN_TCP_ADDR", "NUN_WS_ADDR", "NUN_HTTP_ADDR")
    node = start(variables=dict.fromkeys(names, "[::1]:0"))
    assert re.search(r"listening for TCP on \[::1\]:\d+", node.log)
    _converse(node.tcp(), node.ws())
    assert node.post("ping") == "pong\n"


def test_cluster_state_names_the_node_by_its_external_address(start: Start) -> None:
    node = start(variables={"NUN_EXTERNAL_ADDR": "db.example.org:3014"})
    assert "db.example.org:3014(self):Primary" in node.admin("cluster-state")


# -- refusing to start -----------------------------------------------------------------------------

LISTENERS = {"NUN_TCP_ADDR": "127.0.0.1:0", "NUN_WS_ADDR": "off", "NUN_HTTP_ADDR": "off"}
CREDENTIALS = {"NUN_USER": "admin", "NUN_PWD": "s3cr3t-pwd"}


def _refusal(cwd: Path, *options: str, **variables: str) -> str:
    """Start a node that must fail, and return the one sentence that gives the reason."""
    settings = {**LISTENERS, **CREDENTIALS, **variables}
    settings = {name: value for name, value in settings.items() if value is not None}
    status, output, errors = run_to_end(*options, cwd=cwd, **settings)
    assert (status, output) == (1, ""), (status, output, errors)
    assert "Traceback" not in errors
    assert "s3cr3t-pwd" not in errors
    assert not list(cwd.glob("twistd*"))
    lines = errors.splitlines()
    if len(lines) == 1:
        return lines[0]
    (sentence,) = [line for line in lines if " critical " in line]
    return sentence


@pytest.mark.parametrize(
    ("variable", "value", "expected"),
    [
        ("NUN_TCP_ADDR", "unix:/no/such/place/t.sock", "Cannot listen on unix:/no/such/place"),
        ("NUN_TCP_ADDR", "192.0.2.1:0", "Cannot listen on tcp:0:interface=192.0.2.1: "),
        ("NUN_TCP_ADDR", "ssl:0:privateKey=/no/key.pem", "Cannot listen on ssl:0"),
        ("NUN_TCP_ADDR", "no.such.host.invalid:0", "Cannot listen on tcp:0"),
        (
            "NUN_TCP_ADDR",
            "tcp:0:interface=127.0.0.1:colour=red",
            "Cannot listen on tcp:0:interface=127.0.0.1:colour=red: it has an argument that this"
            " type of endpoint does not take, or lacks one.",
        ),
        ("NUN_TCP_ADDR", "tcp:0:interface=127.0.0.1:backlog=many", ": 'many' is not a number."),
        (
            "NUN_TCP_ADDR",
            "ssl:0:privateKey=log-of-nothing",
            "Cannot listen on ssl:0:privateKey=log-of-nothing: no such file or directory.",
        ),
        (
            "NUN_TCP_ADDR",
            f"ssl:0:privateKey={__file__}",
            f"Cannot listen on ssl:0:privateKey={__file__}: its key and certificate must match,"
            " and be PEM files without a byte order mark.",
        ),
        (
            "NUN_TCP_ADDR",
            "systemd:domain=INET:index=0",
            "Cannot listen on systemd:domain=INET:index=0: systemd passed no such socket.",
        ),
        ("NUN_DBS_DIR", "/proc/nuntwist", "The data directory /proc/nuntwist cannot be used: "),
    ],
)
def test_an_unusable_endpoint_or_directory_fails_the_start_with_one_sentence(
    tmp_path: Path, variable: str, value: str, expected: str
) -> None:
    assert expected in _refusal(tmp_path, **{variable: value})


def test_an_invalid_variable_fails_the_start_with_one_sentence_and_creates_no_file(
    tmp_path: Path,
) -> None:
    assert _refusal(tmp_path, NUN_LOG_LEVEL="loud").startswith("NUN_LOG_LEVEL is 'loud': ")
    assert list(tmp_path.iterdir()) == []


def test_an_unknown_argument_fails_the_start_with_one_sentence(tmp_path: Path) -> None:
    assert _refusal(tmp_path, "start") == (
        "nundb: 'start' is not an option; see twistd nundb --help."
    )


def test_a_node_without_credentials_refuses_to_listen_on_a_public_address(tmp_path: Path) -> None:
    nobody = {"NUN_USER": "", "NUN_PWD": "", "NUN_TCP_ADDR": "0.0.0.0:0"}
    sentence = _refusal(tmp_path, **nobody)
    assert "asks to listen on" in sentence
    assert "no credentials are configured" in sentence
    assert list(tmp_path.iterdir()) == []


def test_a_file_in_place_of_the_data_directory_fails_the_start(tmp_path: Path) -> None:
    (tmp_path / "dbs").write_text("mine")
    assert "The data directory dbs cannot be used: " in _refusal(tmp_path)
    assert (tmp_path / "dbs").read_text() == "mine"


def test_a_read_only_data_directory_fails_the_start(tmp_path: Path) -> None:
    if os.geteuid() != 0:
        (tmp_path / "dbs").mkdir(mode=0o500)
        assert "cannot be used: Permission denied" in _refusal(tmp_path)
        return
    # File permissions do not stop root, so mount a read-only file system.
    place = tmp_path / "dbs"
    place.mkdir()
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "ro,size=1m", "tmpfs", str(place)], capture_output=True
    )
    if mounted.returncode:
        pytest.skip("no read-only file system can be mounted")
    try:
        assert "cannot be used: Read-only file system" in _refusal(tmp_path)
    finally:
        subprocess.run(["umount", "--lazy", str(place)], check=True)


def test_a_port_in_use_fails_the_start_and_releases_the_data_directory(tmp_path: Path) -> None:
    """One of three listeners fails, and another node can then start in the same directory."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        sentence = _refusal(
            tmp_path, NUN_HTTP_ADDR=address, NUN_WS_ADDR="127.0.0.1:0", NUN_TCP_ADDR="unix:t.sock"
        )
    assert f"Cannot listen on tcp:{address.split(':')[1]}" in sentence
    assert "in use. Another node may be running: stop it, or set another address" in sentence
    assert "NUN_HTTP_ADDR" in sentence
    node = Process(tmp_path)
    with node:
        assert node.stop() == 0


@needs_proc
def test_a_privileged_port_fails_the_start_with_permission_denied(tmp_path: Path) -> None:
    setpriv = shutil.which("setpriv")
    low = Path("/proc/sys/net/ipv4/ip_unprivileged_port_start")
    if setpriv is None or os.geteuid() != 0 or int(low.read_text()) <= 80:
        pytest.skip("takes root, setpriv, and a port that is refused to others")
    # Run as root without the capability to bind low ports, so that the files stay accessible.
    before = (setpriv, "--bounding-set=-net_bind_service", "--inh-caps=-net_bind_service")
    status, output, errors = run_to_end(
        cwd=tmp_path, before=before, **{**LISTENERS, **CREDENTIALS, "NUN_TCP_ADDR": "127.0.0.1:80"}
    )
    assert (status, output) == (1, "")
    assert "Cannot listen on tcp:80:interface=127.0.0.1: permission denied." in errors
    assert "Errno" not in errors


AGAIN = """
import sys
from twisted.internet import task
from twisted.internet.defer import ensureDeferred
from nuntwist.config import make_config
from nuntwist.errors import StartError
from nuntwist.composition import NodeService

def made(address, reactor):
    listeners = {"ws-address": "off", "http-address": "off", "tcp-address": address}
    return NodeService(make_config({**listeners, "dbs-dir": sys.argv[1]}, {}), reactor)

def refused(service):
    try:
        service.privilegedStartService()
        service.startService()
    except StartError as error:
        print(error)

async def main(reactor):
    refused(made("unix:/no/such/place", reactor))
    for _ in range(2):
        first = made("127.0.0.1:0", reactor)
        first.privilegedStartService()
        first.startService()
        refused(made("127.0.0.1:0", reactor))
        await first.stopService()

task.react(lambda reactor: ensureDeferred(main(reactor)))
"""


def test_one_process_can_start_a_node_again_in_the_same_directory(tmp_path: Path) -> None:
    """The lock of the data directory is released by a stop, and by a start that fails halfway."""
    done = subprocess.run(
        [sys.executable, "-c", AGAIN, str(tmp_path / "dbs")],
        env=clean_environment(),
        capture_output=True,
        text=True,
        timeout=LIMIT,
    )
    assert (done.returncode, done.stderr) == (0, "")
    first, *others = done.stdout.splitlines()
    assert first == "Cannot listen on unix:/no/such/place: no such file or directory."
    assert len(others) == 2
    assert all("is used by another process" in sentence for sentence in others)


def test_the_help_names_every_option(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-c", "from twisted.scripts.twistd import run; run()", "nundb", "--help"],
        cwd=tmp_path,
        env=clean_environment(),
        capture_output=True,
        text=True,
        timeout=LIMIT,
    )
    assert done.returncode == 0
    assert done.stdout.startswith("Usage: twistd [options] nundb [options]\n")
    for option in ("--tcp-address", "--ws-address", "--http-address", "--dbs-dir", "--log-format"):
        assert option in done.stdout
    assert list(tmp_path.iterdir()) == []
