"""A download from the public directory costs a real node only a socket and a small buffer."""

import contextlib
import http.client
import os
import socket
from pathlib import Path

import psutil
import pytest

from tests.support.processes.harness import LIMIT, Process

SIZE = 64 << 20


def get(node: Process, path: str, **headers: str) -> tuple[int, bytes]:
    connection = http.client.HTTPConnection(*node.address("HTTP"), timeout=LIMIT)
    with contextlib.closing(connection):
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        return response.status, response.read()


@pytest.mark.smoke
def test_stalled_downloads_hold_no_files_and_do_not_keep_the_node_running(tmp_path: Path) -> None:
    (tmp_path / "public").mkdir()
    large = tmp_path / "public" / "large"
    large.touch()
    os.truncate(large, SIZE)
    with Process(tmp_path) as node, contextlib.ExitStack() as clients:
        before = node.memory()
        for _ in range(20):
            client = clients.enter_context(socket.create_connection(node.address("HTTP"), LIMIT))
            client.sendall(b"GET /large HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert client.recv(12) == b"HTTP/1.1 200"
        assert get(node, "/large") == (200, bytes(SIZE))
        assert node.memory() - before < SIZE // 2
        assert str(large.resolve()) not in [f.path for f in psutil.Process(node.pid).open_files()]
        assert node.stop() == 0
        assert "Traceback" not in node.log
