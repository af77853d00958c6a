"""The memory of ``nun-db serve`` with accounts and a job, and the outage of a deployment.

The docstring of :func:`run` says what counts as memory.
"""

import contextlib
import json
import re
import statistics
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, override

import psutil

from benchmarks.harness.bench import Bench
from benchmarks.harness.browser_caller import BrowserCaller
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.servers import (
    PASSWORD,
    PATIENCE,
    USER,
    ServedApplication,
    ServerError,
)
from tests.support.inputs import attacks
from tests.support.inputs.attacks import HONEST, HOSTILE, Caller
from tests.support.processes.launcher import clean_environment

MIB = 1 << 20
DOCKERFILE = Path(__file__).parents[2] / "nuntwist/cli/app/templates/plain/Dockerfile"
RULES = """
[auth]
anonymous = "100000/second"

[auth.accounts]
name = "Cards"

[keys."cards/{id}"]
list = "anyone"
order_by = ["a", "b", "c"]

[keys."drafts/{id}"]
list = "anyone"

[keys.large]
read = "anyone"

[keys.visit]
write = "anyone"
rate = "50/second"
max_bytes = 10
"""
FUNCTIONS = """
from nuntwist.app import App

app = App()

@app.job
def tidy(db) -> None:
    db.remove("visit")
"""
ROWS = (
    ("idle", "Memory when idle", "MiB"),
    ("application", "Of that, the application process", "MiB"),
    ("visitor", "Memory left by a visitor who has written and gone", "bytes"),
    ("outage", "Outage of a deployment for the median client", "s"),
)
EMPTY = "drafts/*"
"""The pattern that attackers watch. It has no keys, so the limit on indexes does not stop them."""
WARM_UP_VISITORS = 2_000
FLOOD_SECONDS = 1.0
"""How long an attacker tries to send to a node that has stopped reading from it."""


class Machine(NamedTuple):
    """The memory of a machine, and the load that the manual says it holds."""

    mebibytes: int
    keys: int
    clients: int


MACHINES = (
    Machine(256, 55_000, 150),
    Machine(512, 250_000, 1_200),
)
LARGER_MACHINE = Machine(2048, 1_500_000, 7_000)


class _Server(ServedApplication):
    """The application whose memory is measured."""

    @override
    def responds(self) -> bool:
        """Return True once a visitor can log in, and the sign-in page is served."""
        BrowserCaller(self.http_address, "app").close()
        urllib.request.urlopen(f"{self.http_url}/accounts/login/", timeout=PATIENCE).close()
        return True

    def anonymous_memory(self, command: str = "") -> int:
        """Return the bytes of the processes whose command line contains ``command``."""
        return _anonymous_memory(self.pid, command)

    def socket_memory(self) -> int:
        """Return the bytes in the kernel's receive and send queues of the HTTP port."""
        command = ["ss", "-tmnH", f"sport = :{self.http_address[1]}"]
        listing = subprocess.check_output(command, text=True)
        return sum(map(int, re.findall(r"[(,][rwf](\d+)", listing)))


def _anonymous_memory(pid: int, command: str = "") -> int:
    parent = psutil.Process(pid)
    processes = [parent, *parent.children(recursive=True)]
    chosen = [process for process in processes if command in " ".join(process.cmdline())]
    if not chosen:
        raise ServerError(f"no process runs {command}")
    # Only Linux has the field `shared`.
    sizes: list[Any] = [process.memory_info() for process in chosen]
    return sum(size.rss - size.shared for size in sizes)


def run(bench: Bench, earlier: Path | None = None) -> Iterator[Row]:
    """Measure the memory of ``nun-db serve`` with accounts and a job, and a deployment's outage.

    Memory is the anonymous memory of all processes, because the kernel can reclaim mapped files. A
    peak also includes the buffers of the server's sockets, which a container counts. For a peak,
    the benchmark fills the database to its limit, builds three indexes, connects idle clients, and
    sends floods from one IP address. It only tells the node the size of the machine, with
    ``NUN_TOTAL_MEMORY``; the operating system does not enforce that size.

    For the outage, thirty JavaScript clients write continuously during a restart. The figure is the
    median of their longest gaps between two writes. The group needs Node.js and ``ss``.

    The targets for the idle application and for 256 MiB are missed because they were set on Python
    3.11. On Python 3.15, the three processes take about 18 MiB more, spread over hundreds of
    modules. A single arena of ``malloc`` saves nothing. The application process would save 3 MiB
    without asyncio, but the client must import it before it connects, to be safe in a fork.

    The peak on 256 MiB occurs when data, indexes and all buffers are full, and the node also hashes
    a wrong token, which takes 16 MiB. A lower limit for data would avoid it, but would make
    existing databases refuse writes. The memory for input cannot shrink, because it must hold the
    largest request.

    :param earlier: the source tree of an earlier revision to compare with, without the peaks.
    """
    trees = [bench.tree] if earlier is None else [bench.tree, earlier]
    results = [_measure(bench, tree) for tree in trees]
    for name, title, unit in ROWS:
        yield Row(f"small-{name}", title, unit, *(result[name] for result in results))
    if earlier is None:
        for machine in MACHINES:
            yield _peak(bench, machine)
            yield _peak(bench, machine, floods_first=True)


def run_backup(bench: Bench) -> Iterator[Row]:
    """Measure the peaks of ``nun-db backup-app`` and ``restore-app`` on the smallest machine.

    The server has the data, indexes and idle clients of the group ``small``, but gets no floods.
    The figure is the sum of the server's processes, its socket buffers, the command and the process
    of a health check. The group needs ``ss``.
    """
    machine = MACHINES[0]
    bench.say(f"a backup and a restore on {machine.mebibytes} MiB")
    with (
        _serving(bench, bench.tree, NUN_TOTAL_MEMORY=f"{machine.mebibytes}MiB") as server,
        contextlib.ExitStack() as stack,
    ):
        connect = partial(_connect, stack, server)
        admin = connect(HONEST, user=USER, token=PASSWORD)
        clients = _fill(connect, admin, machine)
        folder = str(server.directory / "dbs/backup")
        with attacks.reading(clients):
            peaks = {"backup": _peak_during(server, "backup-app", folder)}
        admin.result("remove", key="cards/0000000")
        peaks["restore"] = _peak_during(server, "restore-app", "--force", folder)
        if "xxx" not in str(connect(HONEST).result("get", key="cards/0000000")):
            raise ServerError("the restore has not brought a removed key back")
    for name, peak in peaks.items():
        title = f"Peak on {machine.mebibytes} MiB during a {name} of {machine.keys:,} keys"
        yield Row(f"small-{name}", title, "MiB", peak)


def _peak_during(server: _Server, *arguments: str) -> Side:
    """Run ``nun-db``, and return the peak of the server, that command and a health check."""
    environment = clean_environment(**server.environment())
    health_check = _health_check_memory(environment)
    command = [sys.executable, "-m", "nuntwist.cli", *arguments]
    samples = []
    with subprocess.Popen(
        command, env=environment, cwd=server.directory, stdout=subprocess.DEVNULL
    ) as process:
        while process.poll() is None:
            # A restore restarts the processes of the server.
            with contextlib.suppress(psutil.NoSuchProcess):
                own = _anonymous_memory(process.pid)
                samples.append((server.anonymous_memory() + server.socket_memory() + own, own))
            time.sleep(0.02)
    if process.returncode:
        raise ServerError(f"nun-db {arguments[0]} has failed")
    peak, own = max(samples)
    notes = {"command": own / MIB, "health check": health_check / MIB}
    return Side([(peak + health_check) / MIB], notes=notes)


def _health_check_memory(environment: dict[str, str]) -> int:
    """Run the health check of an application's image, and return its bytes when it ends."""
    definition = DOCKERFILE.read_text().replace("\\\n", "")
    _, *options, code = json.loads(re.findall(r"HEALTHCHECK .*? CMD (.*)", definition)[0])
    reporting = f"try: {code}\nfinally: print(open('/proc/self/status').read())"
    command = [sys.executable, *options, reporting]
    status = subprocess.check_output(command, env=environment, text=True)
    return 1024 * int(re.findall(r"RssAnon:\s*(\d+)", status)[0])


def run_larger(bench: Bench) -> Iterator[Row]:
    """Measure the peak of the group ``small`` on a machine of 2 GiB, which takes minutes."""
    yield _peak(bench, LARGER_MACHINE)


def _serving(
    bench: Bench, tree: Path, **variables: str
) -> contextlib.AbstractContextManager[_Server]:
    server = _Server(bench.fresh_directory(), tree, variables)
    (server.directory / "public").mkdir(parents=True)
    (server.directory / "public/index.html").write_text("Cards")
    (server.directory / "rules.toml").write_text(RULES)
    (server.directory / "functions.py").write_text(FUNCTIONS)
    return server.running()


def _measure(bench: Bench, tree: Path) -> dict[str, Side]:
    bench.say(f"idle memory, deployments and visitors of {tree}")
    with _serving(bench, tree) as server:
        time.sleep(3)
        return {
            "idle": Side([server.anonymous_memory() / MIB]),
            "application": Side([server.anonymous_memory("nuntwist.app.process") / MIB]),
            "outage": Side([_outage(server, tree) for _ in range(min(3, bench.settings.rounds))]),
            "visitor": Side([_left_by_visitor(server, bench.settings.hostile)]),
        }


def _left_by_visitor(server: _Server, count: int) -> float:
    def memory_after(visitors: int) -> int:
        for _ in range(visitors):
            with BrowserCaller(server.http_address, "app") as visitor:
                visitor.result("set", key="visit", value=1, once=1)
        return server.anonymous_memory()

    before = memory_after(WARM_UP_VISITORS)
    return (memory_after(count) - before) / count


def _outage(server: _Server, tree: Path) -> float:
    script = str(Path(__file__).with_name("outage.mjs"))
    client = (tree / "nuntwist/web/nuntwist.js").as_uri()
    command = ["node", "--no-warnings", script, client, server.http_url]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as clients:
        try:
            if clients.stdout is None or not clients.stdout.readline():
                raise ServerError("the JavaScript clients have not connected")
            server.stop()
            server.start()
            output, _ = clients.communicate(timeout=PATIENCE)
        finally:
            clients.kill()
    if not output:
        raise ServerError("a write of a JavaScript client has failed")
    return float(statistics.median(json.loads(output)))


def _peak(bench: Bench, machine: Machine, floods_first: bool = False) -> Row:
    title = (
        f"Peak on {machine.mebibytes:,} MiB: {machine.keys:,} keys, three indexes,"
        f" {machine.clients:,} clients and floods"
    )
    name = f"small-peak-{machine.mebibytes}"
    if floods_first:
        name += "-floods-first"
        title = f"Peak on {machine.mebibytes:,} MiB: the same, with floods before the data too"
    bench.say(title)
    samples = []
    with (
        _serving(bench, bench.tree, NUN_TOTAL_MEMORY=f"{machine.mebibytes}MiB") as server,
        ThreadPoolExecutor(1) as thread,
    ):
        load = thread.submit(_load, server, machine, floods_first)
        while not load.done():
            sockets = server.socket_memory()
            samples.append((server.anonymous_memory() + sockets, sockets))
            # Listing thousands of sockets would otherwise take the load generator's whole core.
            time.sleep(max(0.1, machine.clients / 7_000))
        load.result()
    peak, sockets = max(samples)
    side = Side([peak / MIB], notes={"sockets": sockets / MIB})
    return Row(name, title, "MiB", side)


def _load(server: _Server, machine: Machine, floods_first: bool) -> None:
    """Fill every pool at once, and check that the honest clients are still served.

    :param floods_first: whether attackers first borrow the room that the data will need.
    """
    with contextlib.ExitStack() as stack:
        connect = partial(_connect, stack, server)
        admin = connect(HONEST, user=USER, token=PASSWORD)
        admin.result("set", key="large", value="x" * 60_000)
        first_flood: list[Caller] = []
        if floods_first:
            with attacks.reading([admin]):
                borrowers, _ = attacks.fill_memory(connect, machine.mebibytes * MIB // 8, EMPTY)
                stack.enter_context(attacks.reading(borrowers))
                first_flood = _flood(connect, max(60, machine.mebibytes // 4))
        idle = _fill(connect, admin, machine)
        # The node may be full now, and would refuse the connections of the second flood.
        for attacker in first_flood:
            attacker.close()
        with attacks.reading(idle):
            watchers, _ = attacks.fill_memory(connect, machine.mebibytes * MIB // 16, EMPTY)
            with attacks.reading(watchers):
                _flood(connect, max(60, machine.mebibytes // 8))
                with server.admin_session() as ask:
                    ask(b"snapshot true app")
                for number in range(8):
                    with contextlib.suppress(OSError):
                        connect(HOSTILE, token=f"wrong-{number}")
                server.responds()
                connect(HONEST).result(
                    "watch", query={"pattern": "cards/*", "order_by": "a", "limit": 50}
                )
        for client in idle[:: len(idle) // 100]:
            client.result("get", key="cards/0000000")


def _connect(stack: contextlib.ExitStack, server: _Server, source: str, /, **login: str) -> Caller:
    """Log in a client that ``stack`` closes. An honest visitor acts as a browser."""
    kind = Caller if login or source == HOSTILE else BrowserCaller
    return stack.enter_context(kind(server.http_address, "app", source, **login))


def _fill(connect: attacks.Connect, admin: Caller, machine: Machine) -> list[Caller]:
    """Create the keys, indexes and clients of a machine; return the clients and the admin."""
    _put_cards(admin, machine.keys)
    for field in "abc":
        admin.result("watch", query={"pattern": "cards/*", "order_by": field, "limit": 20})
    idle = [admin]
    for number in range(machine.clients):
        client = connect(f"127.4.{number // 250}.{1 + number % 250}")
        client.result("watch", query={"pattern": "cards/*", "order_by": "a", "limit": 20})
        idle.append(client)
        if number % 100 == 0:
            attacks.respond_to_pings(idle)
    return idle


def _put_cards(admin: Caller, count: int) -> None:
    for first in range(0, count, 500):
        operations = []
        for number in range(first, first + 500):
            value = {"a": number, "b": -number, "c": number % 1000, "text": "x" * 30}
            operations.append({"op": "set", "key": f"cards/{number:07}", "value": value})
        admin.result("transaction", operations=operations)


def _flood(connect: attacks.Connect, count: int) -> list[Caller]:
    """Open connections that do not read their responses, and others with unfinished messages."""
    unread = attacks.encode("get", {"key": "large"}) * 200
    unfinished = attacks.encode("set", {"key": "visit", "value": "x" * 1_000_000})[:-1]
    attackers = []
    for data in (unread, unfinished):
        for _ in range(count):
            # The node closes connections of the attacker at its limits.
            with contextlib.suppress(OSError):
                attacker = connect(HOSTILE)
                attackers.append(attacker)
                attacker.socket.settimeout(FLOOD_SECONDS)
                attacker.socket.sendall(data)
    return attackers
