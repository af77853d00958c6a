"""The metrics port of a real node responds even when the node is at its connection limit."""

import http.client
import socket

import pytest

from tests.support.processes.fixtures import Start
from tests.support.processes.harness import ANY_PORT


def get(address: tuple[str, int], path: str) -> tuple[int, bytes]:
    connection = http.client.HTTPConnection(*address, timeout=30)
    connection.request("GET", path)
    response = connection.getresponse()
    body = response.read()
    connection.close()
    return response.status, body


@pytest.mark.smoke
def test_health_and_metrics_are_served_at_the_connection_limit(start: Start) -> None:
    node = start(variables={"NUN_METRICS_ADDR": ANY_PORT, "NUN_MAX_CONNECTIONS": "1"})
    assert get(node.address("HTTP"), "/readyz") == (200, b"ready\n")
    with socket.create_connection(node.address("TCP"), timeout=30) as client:
        assert client.recv(100) == b"ok \n"
        address = node.address("metrics")
        assert get(address, "/healthz") == (200, b"ok\n")
        status, text = get(address, "/metrics")
    assert status == 200
    assert b'\nnuntwist_connections{transport="tcp"} 1.0\n' in text
    assert b"\nprocess_open_fds " in text
    assert b"\nnuntwist_disk_free_bytes " in text
