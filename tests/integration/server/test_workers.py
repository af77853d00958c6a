"""A node with workers, in real processes."""

import os
import re
import select
import signal
import socket
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.request import urlopen

import psutil
import pytest

from tests.support.inputs.certificates import Authority
from tests.support.processes.command_line import CREDENTIALS, fetch, nun_db, url
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import (
    LIMIT,
    PASSWORD,
    USER,
    Frames,
    close_code,
    no_trace_of_trouble,
    over_tls,
    wait_until,
)
from tests.support.processes.ports import free_ports
from tests.support.processes.workers import on_worker, paused, state_of, worker_of


@pytest.mark.smoke
def test_a_standalone_node_with_a_worker_acts_as_one_node(start: Start, tmp_path: Path) -> None:
    unix = tmp_path / "ws"
    node = start(variables={"NUN_WS_ADDR": f"127.0.0.1:0,unix:{unix}:mode=600"})
    node.create("d")
    node.stop()
    node.variables["NUN_WORKERS"] = "2"
    worker = worker_of(node.start())
    assert unix.stat().st_mode & 0o777 == 0o600

    with on_worker(node, "use-db d tok") as page, node.select("d") as direct:
        page.ask("set k 1")
        assert direct.ask("get k")[0] == b"value 1\n"
        with urlopen(f"{url(node)}/metrics", timeout=LIMIT) as response:
            metrics = response.read().decode()
        assert 'nuntwist_connections{transport="websocket",worker="1"} 1.0' in metrics
        assert 'nuntwist_connections{transport="tcp",worker="0"} 1.0' in metrics
        assert 'command_latency_seconds_count{kind="write",worker="1"} 1.0' in metrics
        assert 'command_latency_seconds_count{kind="write",worker="0"} 0.0' in metrics
        assert 'nuntwist_log_flush_seconds_count{worker="0"} 0.0' not in metrics
        assert 'nuntwist_log_flush_seconds_count{worker="0"}' in metrics
        # On a worker, operator commands also need an admin, and they act on the main process.
        assert b"error" in b"".join(page.ask("backup-begin"))
        page.ask(f"auth {USER} {PASSWORD}")
        assert b"(self):Primary" in page.ask("cluster-state")[0]
        page.ask("snapshot")
        number = int(page.ask("restore-begin new")[0].split()[1])
        direct.ask(f"auth {USER} {PASSWORD}")
        assert direct.ask(f"restore-write {number} !") == [b"error restore-write takes base64 \n"]
    with node.tcp() as peer:
        assert peer.ask(f"peer 5 {1:016x} {1:016x} {1:032x}")[0].startswith(b"error")

    archive = str(tmp_path / "archive")
    for words in (("backup", "-d", "d", archive), ("restore", "--force", archive)):
        ended = nun_db("--host", url(node), *words, NUN_USER=USER, NUN_PWD=PASSWORD)
        assert ended.returncode == 0, ended

    os.kill(worker, signal.SIGTERM)
    worker = worker_of(node, 2)
    assert unix.exists()
    with on_worker(node, "use-db d tok") as page:
        assert page.ask("get k")[0] == b"value 1\n"
        assert node.stop() == 0
        assert close_code(page.rest()[-1][1]) == 1001
    assert state_of(worker) == psutil.STATUS_ZOMBIE
    assert not (node.data / "workers").exists()
    no_trace_of_trouble(node.log, ["worker 1 has exited with status 0"])

    del node.variables["NUN_WORKERS"]
    with node.start().select("d") as direct:
        assert direct.ask("get k")[0] == b"value 1\n"


def test_a_killed_worker_is_restarted_and_no_worker_outlives_a_killed_node(start: Start) -> None:
    node = start("--workers", "2")
    os.kill(worker_of(node), signal.SIGKILL)
    worker = worker_of(node, 2)
    assert "worker 1 has exited on signal 9" in node.log
    os.kill(node.pid, signal.SIGKILL)
    wait_until(lambda: state_of(worker) == psutil.STATUS_ZOMBIE, "the end of the worker")

    def is_free() -> bool:
        # A process can appear as a zombie while its last thread still holds the port, so try to
        # bind the port.
        with suppress(OSError), socket.create_server(node.address("HTTP")):
            return True
        return False

    wait_until(is_free, "the port")


def test_a_full_worker_leaves_new_clients_to_the_main_process(start: Start) -> None:
    # The paused main process must not count as hung, however slow the machine is.
    setup = "import nuntwist.server.workers.balancing as b; b.EXPIRY_SECONDS = 600.0"
    node = start("--workers", "2", "--max-connections", "4", setup=setup)
    worker_of(node)
    with ExitStack() as clients:
        with paused(node.pid):
            for _ in range(4):
                clients.enter_context(node.ws())
            waiting = socket.create_connection(node.address("WebSocket"), LIMIT)
            clients.enter_context(waiting)
            was_refused = select.select([waiting], [], [], 0.3)[0]
        assert not was_refused
        Frames(waiting)


def test_each_process_notices_that_the_other_is_paused(start: Start) -> None:
    setup = "import nuntwist.server.workers.supervisor as s; s.SILENT_SECONDS = 5.0"
    node = start("--workers", "2", setup=setup)
    worker = worker_of(node)
    node.create("d")
    with on_worker(node, "use-db d tok") as page, paused(node.pid):
        assert b"the main process does not respond" in page.ask("set k 1")[0]
        assert fetch(node, "/healthz") == (503, "the main process does not respond\n")
        assert fetch(node, "/readyz") == (503, "not ready: the main process does not respond\n")
        assert fetch(node, "/metrics")[0] == 503
        assert nun_db("--host", url(node), *CREDENTIALS, "status").returncode == 1
    healthy = 'nuntwist_takes_writes{worker="1"} 1.0'
    wait_until(lambda: healthy in fetch(node, "/metrics")[1], "the recovery of the worker")

    os.kill(worker, signal.SIGSTOP)
    assert 'nuntwist_worker_up{worker="1"} 0.0' in fetch(node, "/metrics")[1]
    assert worker_of(node, 2) != worker
    assert "worker 1 has not responded for 5 s, and is killed" in node.log
    assert 'nuntwist_worker_restarts_total{worker="1"} 1.0' in fetch(node, "/metrics")[1]


def test_a_worker_serves_tls_and_reloads_its_certificate(start: Start, tmp_path: Path) -> None:
    authority = Authority(tmp_path / "ca")
    key, certificate = sorted(authority.issue(tmp_path), key=lambda path: "key" not in path.name)
    endpoint = f"ssl:0:privateKey={key}:certKey={certificate}:interface=127.0.0.1"
    node = start("--workers", "2", variables={"NUN_WS_ADDR": endpoint})
    worker_of(node)

    def shown() -> bytes | None:
        address = node.address("WebSocket")
        with paused(node.pid), over_tls(socket.create_connection(address, LIMIT)) as connection:
            return connection.getpeercert(binary_form=True)

    first = shown()
    authority.issue(tmp_path)
    node.send_signal(signal.SIGHUP)
    wait_until(lambda: shown() != first, "the new certificate")


def test_the_worker_of_a_member_and_a_reader_follow_a_new_primary(start: Start) -> None:
    addresses = [f"127.0.0.1:{port}" for port in free_ports(2)]
    both = {"NUN_REPLICATE_ADDR": ",".join(addresses)}
    first = start(variables={**both, "NUN_TCP_ADDR": addresses[0]})
    second = start("--workers", "2", variables={**both, "NUN_TCP_ADDR": addresses[1]})
    reader = start("--role", "reader", variables={"NUN_REPLICATE_ADDR": addresses[1]})
    worker_of(second)
    wait_until(lambda: "is formed" in first.log and "is formed" in reader.log, "the set")
    with urlopen(f"{url(reader)}/readyz", timeout=LIMIT) as response:
        assert response.read() == b"ready: reader\n"
    reader.create("d")
    with on_worker(second, "use-db d tok") as page:
        first.admin("set-secoundary")
        wait_until(lambda: b"error" not in page.ask("set k 1")[0], "a write")
    wait_until(lambda: "value 1" in reader.post("use-db d tok; get k"), "the value")
    ended = nun_db("--host", url(first), "status", NUN_USER=USER, NUN_PWD=PASSWORD)
    assert len(re.findall(r"\breader\b", ended.stdout)) == 2
    assert "does not count" not in ended.stdout


def test_cleaning_the_log_erases_a_value_from_the_files_of_a_worker(start: Start) -> None:
    node = start("--workers", "2")
    worker_of(node)
    node.create("d")

    def holders() -> list[Path]:
        files = filter(Path.is_file, node.data.rglob("*"))
        return [file for file in files if b"Lovelace" in file.read_bytes()]

    with on_worker(node, "use-db d tok") as page:
        page.ask(f"auth {USER} {PASSWORD}")
        # Add many other keys. An ordinary snapshot would then write only the changes, and keep the
        # older snapshot file that contains the removed value.
        node.admin("use-db d tok", *(f"set {number} {'v' * 5000}" for number in range(150)))
        for command in ("set k Lovelace", "oplog-clean", "set k Lovelace", "remove k"):
            assert page.ask(command)[-1].startswith(b"ok")
        assert sorted(file.suffix for file in holders()) == [".part", ".part", ".seg", ".seg"]
        for command in ("snapshot true", "oplog-clean", "set later 1"):
            assert page.ask(command)[-1].startswith(b"ok")
    assert holders() == []
    no_trace_of_trouble(node.log)
