"""Runs instances of ``nun-db init --accounts`` on PostgreSQL, optionally behind Caddy.

The helpers of the tests need pytest and psycopg, so import this module only when it is needed.
"""

import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil

from benchmarks.harness.bench import Settings
from benchmarks.harness.servers import PASSWORD, USER
from benchmarks.harness.signed_in import SITE
from tests.support.processes.instances import Served, nun_db
from tests.support.processes.launcher import clean_environment
from tests.support.processes.ports import free_ports
from tests.support.servers.load_balancer import load_balancer
from tests.support.servers.postgresql import Postgres

HOSTS = ("127.0.0.2", "127.0.0.3")
NICENESS = 5
"""At this priority, the instances leave the clients and Caddy over half of a busy core.
Otherwise an overload would slow down its own cause."""
RULES = """
[keys."stage/{id}"]
list = "signed-in"

[keys."rooms/{room}/{id}"]
list = "signed-in"
"""


class InstanceGroup:
    """Running instances, which stop when ``stack`` closes.

    :ivar addresses: where clients connect: to Caddy, or else to any instance.
    """

    def __init__(self, stack: ExitStack, directory: Path, settings: Settings) -> None:
        app = directory / "notes"
        directory.mkdir()
        nun_db("init", "--accounts", app)
        with (app / "rules.toml").open("a") as rules:
            rules.write(RULES)
        self.postgres = stack.enter_context(Postgres())
        self._variables = {
            "NUN_USER": USER,
            "NUN_PWD": PASSWORD,
            "NUN_OPLOG": self.postgres.url,
            "NUN_CLUSTER_SECRET": "the-secret-of-the-instances",
            "NUN_TRUSTED_PROXIES": "127.0.0.0/24",
            "ACCOUNTS_ORIGIN": f"http://{SITE}",
            "ACCOUNTS_SIGN_UP": "open",
            "ACCOUNTS_MAIL": "smtp://127.0.0.1:1",
            "ACCOUNTS_TOKEN_SECONDS": str(settings.lifetime),
            "NUN_MAX_CONNECTIONS": str(settings.max_connections or "auto"),
        }
        port, https_port, http_port = free_ports(3)
        self.instances = []
        for number, host in enumerate(HOSTS):
            instance = Served(app, directory / f"instance-{number}", host, port, **self._variables)
            stack.callback(instance.kill)
            psutil.Process(instance.process.pid).nice(NICENESS)
            self.instances.append(instance)
        for instance in self.instances:
            instance.ready()
        self.addresses = [(host, port) for host in HOSTS]
        if settings.proxy:
            url = f"http://{SITE}:{http_port}"
            stack.enter_context(load_balancer(directory, https_port, lambda: HOSTS, port, url))
            self.addresses = [("127.0.0.1", http_port)]
        own = psutil.Process()
        self._kinds = {own: "clients"}
        self._kinds |= {child: "Caddy" for child in own.children() if child.name() == "caddy"}
        for instance in self.instances:
            accounts = instance.accounts_server()
            self._kinds[psutil.Process(accounts.ppid())] = "nodes"
            self._kinds[accounts] = "accounts"
            # Linux may share the CPU among sessions first, and each instance starts its own.
            with suppress(OSError):
                Path(f"/proc/{accounts.pid}/autogroup").write_text(str(NICENESS))

    def sign_in(self, count: int) -> list[str]:
        """Create accounts, and return their session cookies."""
        command = [sys.executable, "-m", "benchmarks.harness.create_accounts", str(count)]
        environment = clean_environment(**self._variables)
        cookies = subprocess.check_output(command, env=environment, text=True).split()
        self.postgres.sql("ANALYZE")
        return cookies

    def primary_id(self) -> str:
        """Return the name by which clients know the primary."""
        primary = next(instance for instance in self.instances if instance.is_primary())
        return primary.get("/readyz").headers["nuntwist-node"]

    def cpu_seconds(self) -> dict[str, float]:
        """Return the CPU time so far of each kind of process."""
        seconds = defaultdict[str, float](float)
        for process, kind in self._kinds.items():
            with suppress(psutil.NoSuchProcess):
                usage = process.cpu_times()
                seconds[kind] += usage.user + usage.system
        return seconds
