"""A route runs in whichever real process receives its request."""

import json
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from tests.support.processes.command_line import fetch
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import LIMIT, wait_until
from tests.support.processes.ports import free_ports
from tests.support.processes.workers import paused, worker_of

FUNCTIONS = """
import os
from nuntwist.app import App, Response

app = App()

@app.job
def remind(db, number: int) -> None:
    pass

@app.route("/count", methods=["POST"])
def count(db, request):
    db.schedule(remind, {"number": db.increment("n")}, after=3600, key="reminder")
    assert [db.cancel("reminder"), db.cancel("reminder")] == [True, False]
    return Response(json=[os.getppid(), db.get("n"), request.body.decode()])
"""


def test_a_route_writes_through_a_secondary_and_its_worker(start: Start, tmp_path: Path) -> None:
    (tmp_path / "functions.py").write_text(FUNCTIONS)
    (tmp_path / "rules.toml").touch()
    addresses = [f"127.0.0.1:{port}" for port in free_ports(2)]
    both = {"NUN_REPLICATE_ADDR": ",".join(addresses), "NUN_APP": str(tmp_path)}
    primary = start(variables={**both, "NUN_TCP_ADDR": addresses[0]})
    secondary = start("--workers", "2", variables={**both, "NUN_TCP_ADDR": addresses[1]})
    worker = worker_of(secondary)
    wait_until(lambda: "is formed" in primary.log, "the set")
    wait_until(lambda: fetch(secondary, "/readyz")[0] == 200, "the secondary")
    secondary.create("app")

    for number, (asked, other) in enumerate([(secondary.pid, worker), (worker, secondary.pid)], 1):
        with closing(HTTPConnection(*secondary.address("HTTP"), timeout=LIMIT)) as connection:
            with paused(other):
                # A response proves that the process that is not paused has accepted the connection.
                connection.request("GET", "/count")
                assert connection.getresponse().read() == b"this path accepts only POST\n"
            connection.request("POST", "/count", b"raw")
            assert json.load(connection.getresponse()) == [asked, number, "raw"]
