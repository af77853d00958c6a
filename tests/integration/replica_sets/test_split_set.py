"""``nun-db status`` fails for nodes that a typo keeps apart."""

from __future__ import annotations

from pathlib import Path

from tests.support.processes.command_line import url
from tests.support.processes.harness import PASSWORD, USER, Process, wait_until
from tests.support.processes.instances import nun_db
from tests.support.processes.ports import free_ports


def test_two_primaries_that_should_be_one_replica_set_fail_the_status(tmp_path: Path) -> None:
    mistyped, *addresses = (f"127.0.0.1:{port}" for port in free_ports(3))
    first, second = (
        Process(tmp_path / name, variables={"NUN_TCP_ADDR": own, "NUN_REPLICATE_ADDR": mistyped})
        for name, own in zip("ab", addresses, strict=True)
    )

    def status(*nodes: Process) -> tuple[int, str]:
        urls = ",".join(map(url, nodes))
        return nun_db("status", NUN_URL=urls, NUN_USER=USER, NUN_PWD=PASSWORD)

    with first, second:
        wait_until(lambda: "is ready" in first.log and "is ready" in second.log, "two primaries")
        code, output = status(first)
        assert (code, f"has never reached {mistyped}" in output) == (0, True)
        code, output = status(first, second)
        assert (code, "are primaries of different replica sets" in output) == (1, True)
