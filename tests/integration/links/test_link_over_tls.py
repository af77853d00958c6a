"""A link over TLS between a real node and a real replica set."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from nuntwist.client import Admin, connect
from tests.support.inputs.certificates import Authority
from tests.support.processes.command_line import url
from tests.support.processes.harness import PASSWORD, USER, Process, no_trace_of_trouble, wait_until
from tests.support.processes.ports import free_ports
from tests.support.processes.replica_set import Nodes


@pytest.mark.sample(1)
@pytest.mark.parametrize("dialer", ["node", "set"])
def test_a_link_over_tls_survives_a_failover(dialer: str, tmp_path: Path) -> None:
    authority = Authority(tmp_path / "authority")
    key, certificate = authority.issue(tmp_path / "certificate")
    trust = {"SSL_CERT_FILE": str(authority.file)}
    with ExitStack() as stack:
        members = trust if dialer == "set" else {}
        three = Nodes(tmp_path, 3, NUN_WRITE_CONCERN="majority", **members)
        stack.enter_context(three)
        single = Process(tmp_path / "single")
        everybody = [single, *three.processes]
        for process, port in zip(everybody, free_ports(4), strict=True):
            tls = f"ssl:{port}:interface=127.0.0.1:privateKey={key}:certKey={certificate}"
            process.variables["NUN_HTTP_ADDR"] = tls
        stack.enter_context(single)
        primary = three.form()
        # The test reaches the replica set only through this secondary, which may become the
        # primary.
        secondary = three.processes[(primary + 1) % 3]
        near, far = (single, secondary) if dialer == "node" else (secondary, single)
        near_admin, far_admin = (
            Admin(url(one, "https"), USER, PASSWORD, ca_file=authority.file) for one in (near, far)
        )
        for admin in (near_admin, far_admin):
            admin.create_database("d", "tok")
        here, there = (
            stack.enter_context(connect(url(one, "wss"), "d", token="tok", ca_file=authority.file))
            for one in (near, far)
        )
        there.increment("count")
        far_admin.create_user("d", "ship", "link-secret", "s *")
        dialed = three.processes if dialer == "node" else [single]
        near_admin.link_database("d", [url(one, "wss") for one in dialed], "ship", "link-secret")

        def states(admin: Admin, member: str) -> list[object]:
            return [link[member] for link in admin.link_state("d")["links"]]

        if dialer == "node":
            wait_until(lambda: "certificate" in str(states(near_admin, "problem")), "the refusal")
            assert (states(near_admin, "connected"), here.get("count")) == ([False], None)
            single.stop()
            single.variables |= trust
            single.start()
        wait_until(lambda: here.get("count") == 1, "the first sync")
        for admin in (near_admin, far_admin):
            wait_until(lambda a=admin: states(a, "connected") == [True], "the state of the link")

        here.increment("count", 10)
        there.increment("count", 100)
        three.kill(primary)
        here.increment("count", 1_000)
        there.increment("count", 10_000)
        wait_until(lambda: here.get("count") == there.get("count") == 11_111, "the sum")
        for admin in (near_admin, far_admin):
            wait_until(lambda a=admin: states(a, "connected") == [True], "the link to return")
            # A link is connected after its handshake, but keeps its last problem until a sync has
            # been acknowledged in each direction.
            wait_until(lambda a=admin: states(a, "problem") == [None], "the problem to end")
        logs = "".join(process.log for process in everybody)
        no_trace_of_trouble(logs)
        assert "link-secret" not in logs
