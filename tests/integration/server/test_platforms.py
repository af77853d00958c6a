"""macOS and Windows, simulated by hiding system APIs, and the cleanup after a killed test run."""

import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil
import pytest

from nuntwist.testing import UPGRADE
from tests.support.processes.harness import LIMIT, ROOT, Process, clean_environment, wait_until
from tests.support.processes.platforms import need_files
from tests.support.processes.workers import state_of

AS_ON_MACOS = """
import fcntl, os, resource, select, socket

for module, names in (
    (os, "posix_fadvise posix_fallocate fdatasync pidfd_open sched_getaffinity sched_setaffinity"),
    (select, "epoll"),
    (socket, "TCP_KEEPIDLE TCP_USER_TIMEOUT"),
):
    for name in names.split():
        vars(module).pop(name, None)
resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))

fcntl.F_FULLFSYNC, control = 51, fcntl.fcntl

def flush_fully(descriptor, command, *rest):
    if command != fcntl.F_FULLFSYNC:
        return control(descriptor, command, *rest)
    with open("full-flushes", "a") as flushes:
        flushes.write(".")
    return os.fsync(descriptor)

fcntl.fcntl = flush_fully

from twisted.internet import selectreactor
selectreactor.install()

from nuntwist.storage import data_directory
from nuntwist.server import replicas
data_directory._FALLOCATE = data_directory._STATX = None
replicas.BOOT_ID = "/no/proc"
"""
AS_ON_WINDOWS = """
import sys
sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios"]))
"""


def is_served(client: socket.socket) -> bool:
    with suppress(ConnectionError):
        client.sendall(UPGRADE % b"/")
        if client.recv(1_000).startswith(b"HTTP/1.1 101"):
            # A full node accepts the handshake too, because the client may be the admin.
            client.sendall(b"\x81\x84\0\0\0\0ping")
            return b"pong" in client.recv(1_000)
    return False


@pytest.mark.smoke
def test_on_simulated_macos_a_node_limits_connections_and_keeps_its_data(tmp_path: Path) -> None:
    need_files(1_300)
    variables = {"NUN_DURABILITY": "disk", "NUN_METRICS_ADDR": "127.0.0.1:0"}
    # Running the node through `env` forces a new Python interpreter, so the setup code can simulate
    # macOS before anything is imported.
    with Process(tmp_path, variables=variables, before=["env"], setup=AS_ON_MACOS) as node:
        assert "select reactor can watch 1024 files, so 824 connections are allowed" in node.log
        assert "824 connections, of which" in node.log
        node.create("d")
        with node.select("d") as first, ExitStack() as crowd:
            served = 0
            for _ in range(1_100):
                client = socket.create_connection(node.address("WebSocket"), LIMIT)
                served += is_served(crowd.enter_context(client))
            assert 820 <= served < 824
            wait_until(lambda: "connections refused" in node.log, "the warning")

            flushes = (tmp_path / "full-flushes").stat().st_size
            assert first.ask("set k kept") == [b"ok \n"]
            assert (tmp_path / "full-flushes").stat().st_size > flushes
            with socket.create_connection(node.address("metrics"), LIMIT) as probe:
                probe.sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
                assert probe.recv(12) == b"HTTP/1.1 200"
        node.kill()
        node.start()
        assert "value kept" in node.post("use-db d tok; get k")
        assert node.stop() == 0
        assert "Traceback" not in node.log


def on_windows(code: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", AS_ON_WINDOWS + code]
    return subprocess.run(
        command, env=clean_environment(), capture_output=True, text=True, timeout=LIMIT
    )


@pytest.mark.parametrize("words", ["start", "accounts", "oplog verify", "backup x", "import x"])
def test_on_windows_a_subcommand_that_needs_a_node_names_the_supported_systems(words: str) -> None:
    ended = on_windows(f"from nuntwist.cli import main; sys.exit(main({words.split()}))")
    assert ended.returncode == 1
    (sentence,) = ended.stderr.splitlines()
    assert "needs Linux, macOS or WSL" in sentence


def test_on_windows_no_subcommand_fails_with_a_traceback() -> None:
    ended = on_windows(
        "from nuntwist.cli import _SUBCOMMANDS, main\n"
        "print(*[name for name in _SUBCOMMANDS if main([name, '--help'])])"
    )
    assert "Traceback" not in ended.stderr
    refused = (
        "dev serve accounts start backup restore backup-app restore-app restore-server"
        " export import oplog"
    )
    assert ended.stdout.splitlines()[-1] == refused


def test_on_windows_the_client_works_and_an_embedded_node_says_what_it_needs() -> None:
    ended = on_windows(
        "import nuntwist.client, nuntwist.cli.admin, nuntwist.cli.exec, nuntwist.cli.keys\n"
        "import nuntwist.cli.app.init, nuntwist.cli.domain.command\n"
        "from nuntwist import NodeService"
    )
    assert "MissingModule: A node needs Linux, macOS or WSL" in ended.stderr


ABANDONS_A_NODE = """
import sys, time
from pathlib import Path
from tests.support.processes import reaper
from tests.support.processes.harness import Process

reaper.start()
print(Process(Path(sys.argv[1])).start().pid, flush=True)
time.sleep(600)
"""


def test_a_test_run_that_is_killed_leaves_no_node_behind(tmp_path: Path) -> None:
    command = [sys.executable, "-c", ABANDONS_A_NODE, str(tmp_path)]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE) as run:
        assert run.stdout is not None
        node = int(run.stdout.readline())
        assert state_of(node) != psutil.STATUS_ZOMBIE
        run.send_signal(signal.SIGKILL)
    wait_until(lambda: state_of(node) == psutil.STATUS_ZOMBIE, "the end of the node")
