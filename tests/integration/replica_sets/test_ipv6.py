"""A replica set on a private network that has only IPv6, whose members know each other by name."""

import subprocess
from pathlib import Path

import pytest

from tests.support.processes.command_line import CREDENTIALS, NUN_DB
from tests.support.processes.harness import LIMIT, Process, clean_environment, wait_until
from tests.support.processes.namespaces import PORT, ipv6_network, why_not
from tests.support.processes.replica_set import NodeSet

NAMES = ("one.internal", "two.internal", "node_three")


def test_members_find_each_other_by_names_that_have_only_ipv6_addresses(tmp_path: Path) -> None:
    if (reason := why_not()) is not None:
        pytest.skip(reason)
    if not Path("/proc/net/if_inet6").exists():
        pytest.skip("this kernel has no IPv6")
    addresses = [f"{name}:{PORT}" for name in NAMES]
    with ipv6_network(tmp_path, NAMES) as with_names:
        processes = [
            Process(
                tmp_path / name,
                variables={
                    "NUN_TCP_ADDR": f"{name}:{PORT}",
                    "NUN_HTTP_ADDR": f"{name}:3013",
                    "NUN_WS_ADDR": "off",
                    "NUN_REPLICATE_ADDR": ",".join(addresses),
                },
                before=with_names,
            )
            for name in NAMES
        ]
        with NodeSet(processes, addresses) as nodes:
            nodes.start_at_once()
            nodes.wait_until_formed()
            assert processes[0].admin("create-db d t").endswith("create-db success\n")
            command = [*NUN_DB, *CREDENTIALS, "--host", f"http://{NAMES[1]}:3013"]
            subprocess.run(
                [*with_names, *command, "exec", "use-db d t;set greeting hello"],
                env=clean_environment(),
                timeout=LIMIT,
                check=True,
            )
            wait_until(lambda: "hello" in processes[2].post("use-db d t;get greeting"), "the write")
