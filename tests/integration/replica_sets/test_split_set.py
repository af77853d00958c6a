"""``nun-db status`` fails for nodes that a typo keeps apart."""

from pathlib import Path

from tests.support.processes.command_line import url
from tests.support.processes.harness import PASSWORD, USER, Process, wait_until
from tests.support.processes.instances import nun_db
from tests.support.processes.ports import free_ports


def status(*nodes: Process) -> tuple[int, str]:
    urls = ",".join(map(url, nodes))
    return nun_db("status", NUN_URL=urls, NUN_USER=USER, NUN_PWD=PASSWORD)


def test_two_primaries_that_should_be_one_replica_set_fail_the_status(tmp_path: Path) -> None:
    mistyped, *addresses = (f"127.0.0.1:{port}" for port in free_ports(3))
    settings = {"NUN_REPLICATE_ADDR": mistyped, "NUN_ELECTION_QUORUM": "auto"}
    first, second = (
        Process(tmp_path / name, variables={"NUN_TCP_ADDR": own, **settings})
        for name, own in zip("ab", addresses, strict=True)
    )

    with first, second:
        wait_until(lambda: "is ready" in first.log and "is ready" in second.log, "two primaries")
        code, output = status(first, second)
        assert (code, "are primaries of different replica sets" in output) == (1, True)


def test_a_node_waits_for_a_majority_in_which_its_own_names_do_not_count(tmp_path: Path) -> None:
    port, mistyped = free_ports(2)
    listed = f"localhost:{port},127.0.0.1:{mistyped}"
    variables = {"NUN_TCP_ADDR": f"127.0.0.1:{port}", "NUN_REPLICATE_ADDR": listed}
    with Process(tmp_path, variables=variables) as node:
        wait_until(lambda: "reaches 1 of 2 nodes" in node.log, "the warning")
        code, output = status(node)
        assert (code, f"Not reached: 127.0.0.1:{mistyped}." in output) == (1, True)
        node.stop()
        node.variables["NUN_REPLICATE_ADDR"] = f"localhost:{port}"
        node.start()
        wait_until(lambda: status(node)[0] == 0, "a replica set of one")
