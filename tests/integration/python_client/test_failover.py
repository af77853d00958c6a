"""Clients count and watch while primaries are killed or frozen."""

import json
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import cycle
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from nuntwist.client import Database, connect
from tests.support.cases import CAMPAIGN
from tests.support.inputs.board import ROOT
from tests.support.processes.counting_client import ADAPTERS, DATABASE, IN_FLIGHT, TOKEN
from tests.support.processes.fault_proxy import FaultProxy
from tests.support.processes.harness import LIMIT, wait_until
from tests.support.processes.replica_set import Nodes
from tests.support.processes.workers import paused, worker_of

KILLS = 20 if CAMPAIGN else 3
JAVASCRIPT_COUNTER = """
import { connect } from "./nuntwist/web/nuntwist.js";
const [database, token, ...url] = process.argv.slice(1);
const db = connect({ database, token, url });
for (let count = 1; (await db.increment("count/javascript")) === count; count++) {
  await new Promise((resolve) => setTimeout(resolve, 10));
}
"""


def wait_until_all_count(db: Database, names: tuple[str, ...] = ADAPTERS) -> None:
    before = db.query("count/*")

    def all_have_counted() -> bool:
        now = db.query("count/*")
        keys = [f"count/{name}" for name in names]
        return all(now.get(key, 0) > before.get(key, 0) + 2 * IN_FLIGHT for key in keys)

    wait_until(all_have_counted, "each adapter to count")


def test_no_increment_is_lost_or_repeated_and_each_watch_ends_with_the_final_state(
    tmp_path: Path,
) -> None:
    with Nodes(tmp_path, NUN_WRITE_CONCERN="majority") as nodes, ExitStack() as end:
        urls = nodes.keep_http_ports()
        nodes.admin(nodes.form(), f"create-db {DATABASE} {TOKEN}").close()
        nodes.wait_until_equal()
        programs = {}
        for at, name in enumerate(ADAPTERS):
            module = "tests.support.processes.counting_client"
            command = [sys.executable, "-m", module, name, *urls[at:], *urls[:at]]
            program = subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE)
            programs[name] = end.enter_context(program)
            end.callback(program.kill)
        db = end.enter_context(connect(urls, DATABASE, token=TOKEN, timeout=LIMIT))
        for _ in range(KILLS):
            wait_until_all_count(db)
            primary = nodes.primary()
            nodes.kill(primary)
            wait_until_all_count(db)
            nodes.start(primary)
            nodes.wait_until_formed()
        db.set("stop", True)
        notifications = {
            name: json.loads(one.communicate(timeout=LIMIT)[0]) for name, one in programs.items()
        }
        nodes.wait_until_equal()
        state = db.query("*")
        for name, report in notifications.items():
            assert report["sums"] == list(range(1, state[f"count/{name}"] + 1)), name
            assert report["picture"] == state, name
        print(f"{KILLS} kills: {state}")


@pytest.mark.sample(1)
@pytest.mark.skipif(shutil.which("node") is None, reason="Node.js is not installed")
@pytest.mark.parametrize("has_balancer", [False, True], ids=["several URLs", "load balancer"])
def test_all_clients_leave_a_primary_whose_machine_is_lost(
    tmp_path: Path, has_balancer: bool
) -> None:
    with Nodes(tmp_path, NUN_WRITE_CONCERN="majority") as nodes, ExitStack() as end:
        urls = nodes.keep_http_ports()
        primary = nodes.form()
        nodes.admin(primary, f"create-db {DATABASE} {TOKEN}").close()
        nodes.wait_until_equal()
        urls.insert(0, urls.pop(primary))
        module = "tests.support.processes.counting_client"
        commands = {name: [sys.executable, "-m", module, name] for name in ADAPTERS}
        node = ["node", "--input-type=module"]
        commands["javascript"] = [*node, "-e", JAVASCRIPT_COUNTER, DATABASE, TOKEN]
        ports = [process.address("HTTP")[1] for process in nodes.processes]
        balancers = [end.enter_context(closing(FaultProxy(ports[primary]))) for _ in commands]
        for command, balancer in zip(commands.values(), balancers, strict=True):
            given = [balancer.url] if has_balancer else urls
            program = end.enter_context(subprocess.Popen([*command, *given], cwd=ROOT))
            end.callback(program.kill)
        db = end.enter_context(connect(urls[1:], DATABASE, token=TOKEN, timeout=LIMIT))
        wait_until_all_count(db, tuple(commands))
        for balancer in balancers:
            # The load balancer never notices the loss.
            balancer.targets = cycle(ports)
        nodes.pause(primary)
        end.callback(nodes.go_on, primary)
        start = time.monotonic()
        wait_until_all_count(db, tuple(commands))
        seconds = time.monotonic() - start
        print(f"writes resumed after {seconds:.1f} s")
        # The idle timeout alone takes at least 40 s. conversations.txt has the exact times.
        assert seconds < 39


@pytest.mark.parametrize("is_standalone", [False, True])
def test_a_worker_is_not_another_node(tmp_path: Path, is_standalone: bool) -> None:
    with Nodes(tmp_path, size=1, direct=True, NUN_WORKERS="2") as nodes:
        [node] = nodes.processes
        [url] = nodes.keep_http_ports()
        if is_standalone:
            del node.variables["NUN_REPLICATE_ADDR"]
        nodes.start()
        ids: list[str | None] = []

        def read_id_without(pid: int) -> bool:
            # A process is not ready while it misses the other one, so this may need a retry.
            with suppress(HTTPError), paused(pid), urlopen(url + "readyz", timeout=LIMIT) as ready:
                ids.append(ready.headers["nuntwist-node"])
                return True
            return False

        for pid in (node.pid, worker_of(node)):
            wait_until(partial(read_id_without, pid), "a ready process")
        assert ids[0] == ids[1]
        assert (ids[0] is None) == is_standalone
