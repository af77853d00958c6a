"""``nun-db`` in a process of its own, against real nodes, TLS included."""

import http.client
import os
import shlex
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest

from tests.support.documents import blocks
from tests.support.inputs.certificates import Authority
from tests.support.inputs.jwts import encode_jwt
from tests.support.processes.command_line import CREDENTIALS, NUN_DB, is_refused, nun_db, url
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import (
    LIMIT,
    PASSWORD,
    ROOT,
    USER,
    Process,
    clean_environment,
    no_trace_of_trouble,
    post,
    wait_until,
)
from tests.support.processes.workers import state_of

# -- against a node ----------------------------------------------------------------------------


@pytest.mark.smoke
def test_create_db_and_exec_print_the_responses_of_the_node(shared: Process) -> None:
    here = (*CREDENTIALS, "-h", url(shared))
    created = nun_db(*here, "create-db", "-d", "first", "-t", "tok")
    assert (created.returncode, created.stderr) == (0, "")
    assert created.stdout == 'Response "valid auth\\n;create-db success\\n"\n'
    done = nun_db(*here, "exec", 'use-db first tok; set k v ä"; get k; nope')
    assert (done.returncode, done.stderr) == (1, f"{url(shared)} refused: unknown command: nope.\n")
    assert done.stdout == (
        'Response "valid auth\\n;empty;empty;value v ä\\"\\n;unknown command: nope"\n'
    )
    again = nun_db(*here, "create-db", "-d", "first", "-t", "tok")
    assert (again.returncode, again.stdout) == (
        0,
        'Response "valid auth\\n;database already exists"\n',
    )


def test_exec_reaches_a_node_at_an_ipv6_address(start: Start) -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    node = start("--http-address", "[::1]:0")
    _, port = node.address("HTTP")
    done = nun_db(*CREDENTIALS, "-h", f"http://[::1]:{port}", "exec", "ping")
    assert (done.returncode, done.stdout) == (0, 'Response "valid auth\\n;pong\\n"\n'), done


# -- no node -----------------------------------------------------------------------------------


def test_a_refused_connection_is_reported(free_port: int) -> None:
    ended = nun_db("-h", f"http://127.0.0.1:{free_port}", "exec", "ping")
    is_refused(ended, f"Cannot reach http://127.0.0.1:{free_port}: Connection refused.")
    assert ended.stdout == ""


@contextmanager
def saying(data: bytes | None) -> Iterator[int]:
    """Yield a port that responds to one request with ``data`` and closes the connection.

    If ``data`` is None, the port never responds.
    """
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        if data is None:
            yield port
            return
        server.settimeout(LIMIT)
        teller = threading.Thread(target=_say, args=(server, data))
        teller.start()
        try:
            yield port
        finally:
            teller.join()


def _say(server: socket.socket, data: bytes) -> None:
    connection, _ = server.accept()
    with connection:
        connection.recv(1 << 16)
        connection.sendall(data)


def test_a_server_that_never_responds_causes_a_timeout_error() -> None:
    with saying(None) as port:
        ended = nun_db("--timeout", "0.3", "-h", f"http://127.0.0.1:{port}", "exec", "ping")
    is_refused(ended, f"No response from http://127.0.0.1:{port} within 0.3 s.")


@pytest.mark.parametrize(
    ("data", "part"),
    [
        (b"", "closed the connection before its response was complete"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nval", "closed the connection before"),
        (b"ok \nhm\n\n", "did not respond in HTTP"),
    ],
    ids=["nothing", "half", "no HTTP"],
)
def test_an_incomplete_or_malformed_response_is_reported(data: bytes, part: str) -> None:
    with saying(data) as port:
        ended = nun_db("-h", f"http://127.0.0.1:{port}", "exec", "ping")
    is_refused(ended, part)


def test_an_interrupted_request_exits_with_status_1() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        host = f"http://127.0.0.1:{server.getsockname()[1]}"
        child = subprocess.Popen(
            [*NUN_DB, "-h", host, "exec", "ping"],
            env=clean_environment(),
            stderr=subprocess.PIPE,
            text=True,
        )
        server.settimeout(LIMIT)
        connection, _ = server.accept()
        with connection:
            assert connection.recv(1 << 16)
            child.send_signal(signal.SIGINT)
            _, err = child.communicate(timeout=LIMIT)
    assert (child.returncode, err) == (1, "Interrupted before there was a response.\n")


# -- TLS ---------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def tls_node(tmp_path_factory: pytest.TempPathFactory, authority: Authority) -> Iterator[Process]:
    """A node whose HTTP port uses TLS."""
    key, certificate = authority.issue(authority.directory / "node")
    address = f"ssl:0:privateKey={key}:certKey={certificate}:interface=127.0.0.1"
    with Process(tmp_path_factory.mktemp("tls-node"), "--http-address", address) as node:
        yield node
        no_trace_of_trouble(node.log)


@pytest.mark.smoke
def test_https_works_with_a_certificate_trusted_through_ca_file(
    tls_node: Process, authority: Authority
) -> None:
    here = (*CREDENTIALS, "--ca-file", str(authority.file), "-h", url(tls_node, "https"))
    created = nun_db(*here, "create-db", "-d", "d", "-t", "tok")
    assert created.stdout == 'Response "valid auth\\n;create-db success\\n"\n', created
    done = nun_db(*here, "exec", "use-db d tok; set k v; get k")
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == 'Response "valid auth\\n;empty;empty;value v\\n"\n'


def test_without_ca_file_the_system_certificates_are_trusted(
    tls_node: Process, authority: Authority
) -> None:
    """``SSL_CERT_FILE`` tells OpenSSL where the system's certificates are."""
    words = (*CREDENTIALS, "-h", url(tls_node, "https"), "exec", "ping")
    done = nun_db(*words, SSL_CERT_FILE=str(authority.file))
    assert (done.returncode, done.stdout) == (0, 'Response "valid auth\\n;pong\\n"\n'), done


def test_an_untrusted_certificate_is_refused(tls_node: Process) -> None:
    name = "untrusted"
    here = (*CREDENTIALS, "-h", url(tls_node, "https"))
    ended = nun_db(*here, "create-db", "-d", name, "-t", "tok")
    is_refused(ended, f"The certificate of {url(tls_node, 'https')} is not trusted")
    assert ended.stdout == ""
    # The command was not sent, so the database does not exist.
    with tls_node.tcp() as client:
        assert client.ask(f"use-db {name} tok")[-1] == b"error Not a valid database name \n"


def test_a_certificate_for_another_name_is_refused(tls_node: Process, authority: Authority) -> None:
    _, port = tls_node.address("HTTP")
    words = ("--ca-file", str(authority.file), "-h", f"https://localhost:{port}", "exec", "ping")
    is_refused(nun_db(*words), "is for another name")


def test_a_url_with_the_wrong_scheme_for_the_port_is_reported(tls_node: Process) -> None:
    with saying(b"HTTP/1.1 400 Bad Request\r\n\r\n") as port:
        ended = nun_db("-h", f"https://127.0.0.1:{port}", "exec", "ping")
    is_refused(ended, "Cannot speak TLS with")
    is_refused(nun_db("-h", url(tls_node), "exec", "ping"), url(tls_node))


@pytest.mark.parametrize(
    ("content", "part"),
    [
        (None, "ca.pem cannot be read: No such file"),
        (b"", "holds no certificate"),
        (b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", "holds no certificate"),
    ],
    ids=["missing", "empty", "damaged"],
)
def test_a_missing_empty_or_damaged_ca_file_is_reported(
    tmp_path: Path, content: bytes | None, part: str
) -> None:
    path = tmp_path / "ca.pem"
    if content is not None:
        path.write_bytes(content)
    ended = nun_db("--ca-file", str(path), "-h", "https://127.0.0.1:1", "exec", "ping")
    is_refused(ended, part)


# -- start -------------------------------------------------------------------------------------


def processes_in(session: int) -> list[int]:
    """Return the IDs of the live processes in a POSIX session."""
    found = []
    for pid in psutil.pids():
        with suppress(OSError):
            if pid and os.getsid(pid) == session and state_of(pid) != psutil.STATUS_ZOMBIE:
                found.append(pid)
    return found


@contextmanager
def started(place: Path, port: int, *before: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run ``nun-db start`` in a new POSIX session, and wait until it responds over HTTP."""
    words = ("--ws-address", "off", "-t", "tcp:0:interface=127.0.0.1", "--dbs-dir", "data")
    with (place / "log").open("wb") as log:
        child = subprocess.Popen(
            [*NUN_DB, *before, "start", *words, "-h", f"127.0.0.1:{port}"],
            cwd=place,
            env=clean_environment(),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    try:
        wait_until(lambda: responds(port) or child.poll() is not None, "the node to answer")
        assert child.poll() is None, (place / "log").read_text()
        yield child
    finally:
        child.kill()
        child.wait()


def responds(port: int) -> bool:
    try:
        return post(("127.0.0.1", port), "ping") == "pong\n"
    except OSError, http.client.HTTPException:
        return False


def test_start_runs_a_node_that_exits_with_status_0_on_sigterm(
    tmp_path: Path, free_port: int
) -> None:
    with started(tmp_path, free_port, *CREDENTIALS) as child:
        host = f"http://127.0.0.1:{free_port}"
        assert nun_db("-h", host, "exec", "ping").returncode == 1
        created = nun_db(*CREDENTIALS, "-h", host, "create-db", "-d", "d", "-t", "tok")
        assert created.returncode == 0, created
        # The node runs in the process that was started, without any child process.
        assert processes_in(child.pid) == [child.pid]
        child.terminate()
        assert child.wait(LIMIT) == 0
        assert processes_in(child.pid) == []
    log = (tmp_path / "log").read_text()
    no_trace_of_trouble(log)
    assert PASSWORD not in log
    assert (tmp_path / "data").is_dir()
    assert {path.name for path in tmp_path.iterdir()} == {"data", "log"}
    with started(tmp_path, free_port, *CREDENTIALS):
        done = nun_db(*CREDENTIALS, "-h", host, "exec", "use-db d tok")
        assert done.returncode == 0, done


@pytest.mark.parametrize(
    ("words", "part"),
    [
        (("start", "--tcp-address", "0.0.0.0:0"), "no credentials are configured"),
        (("start", "--log-level", "loud"), "--log-level"),
        (("start", "--xyzzy"), "--xyzzy"),
        (("-u", "someone", "start"), "NUN_PWD"),
    ],
)
def test_start_with_invalid_options_prints_one_sentence(words: tuple[str, ...], part: str) -> None:
    is_refused(nun_db(*words), part)


@pytest.mark.smoke
def test_the_documented_scripts_for_users_and_permissions_work(
    start: Start, tmp_path: Path
) -> None:
    reference = ROOT / "docs/reference/commands.md"
    scripts = blocks(reference, "sh", "Permissions for the token of the database")
    scripts += blocks(reference, "sh", "Signed tokens")
    node = start()
    node.create("board")
    own = f'nun-db() {{ {shlex.join(NUN_DB)} -h {url(node)} "$@"; }}\n'
    ended = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", own + "".join(scripts)],
        cwd=tmp_path,
        env=clean_environment(U=USER, P=PASSWORD, TOKEN="tok"),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        encoding="utf-8",
        timeout=LIMIT,
    )
    assert (ended.returncode, ended.stderr) == (0, "")
    secret = (tmp_path / "board.secret").read_text().strip()
    claims = {"db": "board", "sub": "ana", "exp": time.time() + 60, "permissions": "r *"}
    response = node.post(
        f"use-db board jwt {encode_jwt(claims, secret)}; get $connections; set a b"
    )
    assert response == "empty;value 1\n;permission denied\n", response
