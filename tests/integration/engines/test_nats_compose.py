"""The services of deploy/nats/compose.yaml, run as local processes instead of containers."""

import re
import socket
from contextlib import ExitStack
from pathlib import Path

import yaml

from tests.support.processes.harness import LIMIT, PASSWORD, ROOT, USER, Process, wait_until
from tests.support.processes.ports import free_ports
from tests.support.servers.nats import NatsServer, running

DEPLOY = ROOT / "deploy/nats"
GIVEN = {"NUN_USER": USER, "NUN_PWD": PASSWORD, "NATS_PASSWORD": "1234abcd"}


def response_without_password(port: int) -> bytes:
    with socket.create_connection(("127.0.0.1", port), LIMIT) as connection:
        connection.sendall(b'CONNECT {"name": "stranger", "cluster": "nuntwist"}\r\nPING\r\n')
        with connection.makefile("rb") as lines:
            return next(line for line in lines if line.startswith((b"-ERR", b"PONG")))


def test_the_compose_services_form_a_working_replica_set(tmp_path: Path) -> None:
    servers = {name: NatsServer(tmp_path / name) for name in ("nats1", "nats2", "nats3")}
    ports = {f"{name}:3014": free_ports(1)[0] for name in ("one", "two", "$$(hostname)")}
    for name, server in servers.items():
        ports[f"{name}:4222"], ports[f"{name}:8222"] = server.port, server.monitor_port
        ports[f"{name}:6222"] = server.route_port

    def here(text: str) -> str:
        for address, port in ports.items():
            text = text.replace(address, f"127.0.0.1:{port}")
        return re.sub(r"\$\{(\w+):\?\}", lambda found: GIVEN[found[1]], text)

    services = yaml.safe_load(here((DEPLOY / "compose.yaml").read_text()))["services"]
    for name, server in servers.items():
        text = (DEPLOY / "nats.conf").read_text().replace("0.0.0.0", name).replace("/data", "data")
        (server.directory / "nats.conf").write_text(here(text))
        server.variables = services.pop(name)["environment"]
    reader = services["reader"]
    variable, _, command = reader["command"][2].partition(" ")
    assert command == "exec twistd -n --pidfile= nundb"
    reader["environment"].update([variable.split("=")])
    with running(*servers.values()), ExitStack() as stack:
        nodes = {}
        for name, service in services.items():
            assert "nats" in (DEPLOY / service["build"] / "Dockerfile").read_text()
            given = service["environment"]
            variables = {**given, "NUN_TCP_ADDR": given["NUN_EXTERNAL_ADDR"]}
            nodes[name] = stack.enter_context(Process(tmp_path / name, variables=variables))
        wait_until(lambda: "Primary" in nodes["reader"].admin("cluster-state"), "a primary")
        nodes["reader"].create("shop")
        for name, node in nodes.items():
            wait_until(lambda n=node: "value" in n.post("use-db shop tok; get k"), "the database")
            assert node.post(f"use-db shop tok; set k {name}; get k").endswith(f"value {name}\n")
            assert GIVEN["NATS_PASSWORD"] not in node.log
            assert "sync_interval" not in node.log
        assert '"Reader"' in nodes["reader"].admin("cluster-state json")
        assert not any("Violation" in server.log for server in servers.values())
        first = servers["nats1"]
        for port in (first.port, first.route_port):
            assert b"Authorization Violation" in response_without_password(port)
        for page in ("varz", "routez", "connz?auth=1"):
            assert GIVEN["NATS_PASSWORD"] not in str(first.look(page))
