"""The notifications that a node sends to systemd through NOTIFY_SOCKET."""

import socket
from pathlib import Path

import pytest

from tests.support.processes.fixtures import Start
from tests.support.processes.harness import LIMIT, wait_until


@pytest.mark.parametrize("abstract", [False, True])
def test_systemd_is_notified_when_a_node_is_ready_and_when_it_stops(
    start: Start, tmp_path: Path, abstract: bool
) -> None:
    name = str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.settimeout(LIMIT)
        manager.bind("\0" + name if abstract else name)
        node = start(variables={"NOTIFY_SOCKET": "@" + name if abstract else name})
        assert manager.recv(100) == b"READY=1"
        # The node already serves clients when it reports that it is ready.
        assert node.admin("ping") == "valid auth\n;pong\n"
        assert node.stop() == 0
        assert manager.recv(100) == b"STOPPING=1"


def test_a_missing_notify_socket_is_logged_and_the_node_keeps_running(
    start: Start, tmp_path: Path
) -> None:
    node = start(variables={"NOTIFY_SOCKET": str(tmp_path / "nowhere")})
    assert node.admin("ping") == "valid auth\n;pong\n"
    wait_until(lambda: "READY=1 could not be sent to systemd" in node.log, "a line in the log")
