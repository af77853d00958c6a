"""A reader and its worker run query functions themselves, and serve them over TLS."""

import json
from pathlib import Path
from urllib.request import urlopen

import pytest

from nuntwist.client import NotFound, connect
from tests.support.inputs.certificates import Authority
from tests.support.processes.command_line import url
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import LIMIT, no_trace_of_trouble, wait_until
from tests.support.processes.ports import free_ports
from tests.support.processes.workers import paused, worker_of

FUNCTIONS = """
import os
from nuntwist.app import App, Response

app = App()

@app.query
def report(context):
    return [context.get("price"), os.getpid(), os.path.exists("rules.toml")]

@app.route("/price")
def price(db, request):
    return Response(body=str(db.read_call("report")[0]))
"""


def test_each_process_with_the_application_serves_queries(start: Start, tmp_path: Path) -> None:
    folder = tmp_path / "app"
    (folder / "public").mkdir(parents=True)
    (folder / "rules.toml").write_text("")
    (folder / "functions.py").write_text(FUNCTIONS)
    authority = Authority(tmp_path / "ca")
    key, certificate = authority.issue(tmp_path)
    address = f"127.0.0.1:{free_ports(1)[0]}"
    primary = start(variables={"NUN_REPLICATE_ADDR": address, "NUN_TCP_ADDR": address})
    wait_until(lambda: "(self):Primary" in primary.admin("cluster-state"), "the election")
    primary.create("app")
    variables = {
        "NUN_REPLICATE_ADDR": address,
        "NUN_APP": str(folder),
        "NUN_WS_ADDR": f"ssl:0:interface=127.0.0.1:privateKey={key}:certKey={certificate}",
    }
    reader = start("--role", "reader", "--workers", "2", variables=variables)
    worker = worker_of(reader)
    secure = f"https://127.0.0.1:{reader.address('WebSocket')[1]}"

    with connect(url(primary), "app", token="tok", timeout=LIMIT) as writer:
        with pytest.raises(NotFound, match="--app"):
            writer.watch_call("report").next(LIMIT)
        for serving, other in ((worker, reader.pid), (reader.pid, worker)):
            with paused(other):
                db = connect(secure, "app", token="tok", ca_file=authority.file, timeout=LIMIT)
            with db:
                db.set("price", 1)
                assert db.read_call("report") == [1, serving, True]
                results = db.watch_call("report")
                assert results.next(LIMIT).value == [1, serving, True]
                writer.set("price", 2)
                assert results.next(LIMIT).value == [2, serving, True]

    def price_of_route() -> object:
        with urlopen(f"{url(reader)}/price", timeout=LIMIT) as response:
            return json.load(response)

    wait_until(lambda: price_of_route() == 2, "the route's read")
    no_trace_of_trouble(reader.log)
