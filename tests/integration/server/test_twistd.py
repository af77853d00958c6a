"""``twistd nundb`` and the .tac file as real processes: log format, errors and exit status."""

import json
import os
import re
import select
import signal
import subprocess
import sys
import sysconfig
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.support.processes.harness import wait_until
from tests.support.processes.ports import free_ports

ROOT = Path(__file__).parents[3]
TWISTD = (sys.executable, "-c", "from twisted.scripts.twistd import run; run()")
LINE = re.compile(
    r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z (debug|info |warn |error|critical) [\w.\-]+: \S.*"
)
LISTENERS = {"NUN_WS_ADDR": "off", "NUN_HTTP_ADDR": "off", "NUN_TCP_ADDR": "127.0.0.1:0"}


def environment(**variables: str) -> dict[str, str]:
    clean = {name: value for name, value in os.environ.items() if not name.startswith("NUN_")}
    return {**clean, **LISTENERS, "PYTHONPATH": str(ROOT), **variables}


def started(*words: str, cwd: Path, **variables: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [*TWISTD, *words],
        cwd=cwd,
        env=environment(**variables),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def ended(*words: str, cwd: Path, **variables: str) -> tuple[int, str, str]:
    """Run twistd until it exits, and return its status, standard output and standard error."""
    process = started(*words, cwd=cwd, **variables)
    try:
        output, errors = process.communicate(timeout=60)
    finally:
        process.kill()
    return process.returncode, output, errors


@contextmanager
def stopped_once_ready(
    *words: str, cwd: Path, ready: str = "is ready", **variables: str
) -> Iterator[tuple[int, str, list[str]]]:
    """Run twistd, stop it when it logs ``ready``, and yield its status, output and log lines."""
    process = started(*words, cwd=cwd, **variables)
    lines: list[str] = []
    assert process.stderr is not None
    try:
        for line in process.stderr:
            lines.append(line)
            if ready in line:
                # This signal must not end a node, also one without a log file.
                process.send_signal(signal.SIGUSR1)
                process.send_signal(signal.SIGTERM)
                break
        output, rest = process.communicate(timeout=60)
    finally:
        process.kill()
    yield process.returncode, output, lines + rest.splitlines(keepends=True)


def test_the_installed_plugin_is_found(tmp_path: Path) -> None:
    """This must also hold for the editable install (pip install -e) that `make` uses."""
    if not list(Path(sysconfig.get_path("purelib")).glob("nuntwist-*.dist-info")):
        pytest.skip("nuntwist is not installed in this environment")
    variables = {k: v for k, v in environment().items() if k != "PYTHONPATH"}
    listed = subprocess.run(
        [*TWISTD, "--help"],
        cwd=tmp_path,
        env=variables,
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert any(line.split()[:1] == ["nundb"] for line in listed.stdout.splitlines())


def test_every_log_line_has_the_same_format(tmp_path: Path) -> None:
    with stopped_once_ready("-n", "nundb", cwd=tmp_path) as (status, output, lines):
        assert status == 0, "".join(lines)
        assert output == ""
        assert all(LINE.fullmatch(line.rstrip("\n")) for line in lines), lines
        assert sum("starting up" in line for line in lines) == 1
        assert any("listening for TCP" in line for line in lines)
        assert any("without credentials" in line for line in lines)
    assert not (tmp_path / "twistd.pid").exists()


def test_the_json_log_format_applies_from_the_first_line_to_the_last(tmp_path: Path) -> None:
    command = ("-n", "--pidfile=", "nundb", "--log-format", "json")
    with stopped_once_ready(*command, cwd=tmp_path) as (status, output, lines):
        assert status == 0, "".join(lines)
        assert output == ""
        messages = [json.loads(line)["message"] for line in lines]
        assert "starting up" in messages[0]
        assert messages[-1] == "Server Shut Down."


@pytest.mark.smoke
def test_the_tac_file_runs_the_same_node(tmp_path: Path) -> None:
    command = ("-n", "--pidfile=", "-y", str(ROOT / "tac" / "nundb.tac"))
    with stopped_once_ready(*command, cwd=tmp_path, NUN_LOG_FORMAT="json", NUN_DBS_DIR="d") as (
        status,
        _,
        lines,
    ):
        assert status == 0, "".join(lines)
        assert all(json.loads(line)["logger"] for line in lines)
    assert (tmp_path / "d").is_dir()


def test_the_tac_file_reports_a_failed_start_in_one_sentence(tmp_path: Path) -> None:
    tac = str(ROOT / "tac" / "nundb.tac")
    status, output, errors = ended("-ny", tac, cwd=tmp_path, NUN_TCP_ADDR="0.0.0.0:0")
    assert (status, output) == (1, "")
    assert errors.startswith("NUN_TCP_ADDR asks to listen on")
    assert errors.count("\n") == 1


@pytest.mark.parametrize(
    ("words", "beginning"),
    [
        (("--nope",), "nundb: option --nope not recognized"),
        (("--max-line", "many"), "--max-line is 'many': "),
    ],
)
def test_an_invalid_option_fails_the_start_with_one_sentence(
    tmp_path: Path, words: tuple[str, ...], beginning: str
) -> None:
    status, output, errors = ended("-n", "nundb", *words, cwd=tmp_path)
    assert (status, output) == (1, "")
    assert errors.startswith(beginning)
    assert errors.count("\n") == 1
    assert list(tmp_path.iterdir()) == []


def test_a_daemon_logs_to_a_file_in_the_usual_format_and_rotates_it(tmp_path: Path) -> None:
    status, _, errors = ended("-l", "node.log", "nundb", cwd=tmp_path)
    assert (status, errors) == (0, "")
    pid = int((tmp_path / "twistd.pid").read_text())
    try:
        log = tmp_path / "node.log"
        until = time.monotonic() + 30
        while "is ready" not in log.read_text() and time.monotonic() < until:
            time.sleep(0.05)
        lines = log.read_text().splitlines()
        assert all(LINE.fullmatch(line) for line in lines), lines
        assert any("is ready" in line for line in lines)
        os.kill(pid, signal.SIGUSR1)
        while not (tmp_path / "node.log.1").exists() and time.monotonic() < until:
            time.sleep(0.05)
        assert (tmp_path / "node.log.1").read_text().splitlines() == lines
    finally:
        os.kill(pid, signal.SIGTERM)
    until = time.monotonic() + 30
    while (tmp_path / "twistd.pid").exists() and time.monotonic() < until:
        time.sleep(0.05)
    assert not (tmp_path / "twistd.pid").exists()
    assert "stopping on SIGTERM" in log.read_text()


def test_a_daemon_that_cannot_start_says_why_and_leaves_no_pidfile(tmp_path: Path) -> None:
    status, _, errors = ended("nundb", cwd=tmp_path, NUN_PLUGINS="missing")
    assert status == 1
    assert "There is no plugin 'missing'" in errors
    wait_until(lambda: not (tmp_path / "twistd.pid").exists(), "the removal of the pidfile")


NEIGHBOUR = """
import sys
from twisted.application.internet import TCPServer
from twisted.application.service import Application
from twisted.internet import reactor
from twisted.web import server, static
from nuntwist.tap import make_tac_service

application = Application("both")
before = dict(vars(reactor))
make_tac_service(sys.argv[1:]).setServiceParent(application)
page = static.Data(b"next door", "text/plain")
page.isLeaf = True
site = server.Site(page, logPath="access.log")
web = TCPServer(int("{port}"), site, interface="127.0.0.1")
web.setServiceParent(application)

def say(word):
    methods = [name for name in vars(reactor) if callable(getattr(type(reactor), name, None))]
    print(word, *(name for name in methods if name not in before), file=sys.__stdout__, flush=True)

reactor.callLater(0.2, say, "fired")
reactor.addSystemEventTrigger("after", "shutdown", say, "stopped")
"""


def test_a_node_does_not_change_the_timers_or_the_clock_of_other_services(tmp_path: Path) -> None:
    """The .tac file prints which methods of the reactor have been replaced."""
    (port,) = free_ports(1)
    (tmp_path / "both.tac").write_text(NEIGHBOUR.format(port=port))
    process = started("-n", "--pidfile=", "-y", "both.tac", cwd=tmp_path)
    assert process.stdout is not None
    try:
        assert select.select([process.stdout], [], [], 30)[0], "the earlier timer never fired"
        assert process.stdout.readline() in ("fired\n", "fired doIteration\n")
        with urlopen(f"http://127.0.0.1:{port}/", timeout=30) as response:
            assert response.read() == b"next door"
        process.send_signal(signal.SIGTERM)
        output, errors = process.communicate(timeout=60)
    finally:
        process.kill()
    assert (process.returncode, output) == (0, "stopped\n"), errors
    logged = (tmp_path / "access.log").read_text().partition("[")[2].partition("]")[0]
    assert abs(datetime.strptime(logged, "%d/%b/%Y:%H:%M:%S %z").timestamp() - time.time()) < 3600


PHASES = """
import os, socket
from twisted.application.service import Application, Service
from nuntwist import make_tac_service
from nuntwist.net import reserved_ports

reserved_ports.PRIVILEGED_PORTS = range(1, 65536)
address = "127.0.0.1", int(os.environ["NUN_TCP_ADDR"].split(":")[1])

class Probe(Service):
    def privilegedStartService(self):
        assert not os.path.exists("dbs")
        assert socket.socket().connect_ex(address) != 0
        try:
            socket.socket().bind(address)
        except OSError:
            print("the port is bound")

    def startService(self):
        socket.create_connection(address).close()

application = Application("phases")
make_tac_service().setServiceParent(application)
Probe().setServiceParent(application)
"""


def test_the_privileged_phase_only_binds_ports(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    (tmp_path / "a.tac").write_text(PHASES)
    node = stopped_once_ready("-ny", "a.tac", cwd=tmp_path, NUN_TCP_ADDR=f"127.0.0.1:{port}")
    with node as (status, _, lines):
        assert status == 0, "".join(lines)
        assert "the port is bound" in "".join(lines)
