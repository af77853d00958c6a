"""Real PostgreSQL servers for tests: a single server, or a primary with a synchronous standby."""

import os
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Self

import psutil
import psycopg
import pytest

from tests.support.processes.harness import wait_until
from tests.support.processes.ports import free_ports

PASSWORD = "s3cret-of-the-engine"
WAITING = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
"""A query for the sessions whose commits are waiting for a standby."""
_SETTINGS = """
unix_socket_directories = ''
shared_buffers = 16MB
dynamic_shared_memory_type = mmap
wal_keep_size = 256MB
wal_retrieve_retry_interval = 100ms
"""
_ACCESS = """
host all postgres samenet trust
host replication postgres samenet trust
host all all samenet scram-sha-256
"""
_POOLER = """
[databases]
nuntwist = host=127.0.0.1 port={server}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = plain
auth_file = pooler-users
"""
# PostgreSQL refuses to run as root, so root runs it as the user "nobody".
_OWNER: dict[str, Any] = {"user": "nobody", "extra_groups": []} if os.getuid() == 0 else {}


def program(name: str) -> str:
    """Return the path of a PostgreSQL program, or skip the test if it is not installed.

    Debian installs these programs outside PATH, so its directory is searched first.
    """
    debian = sorted(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"))
    found = str(debian[-1]) if debian else shutil.which(name)
    if found is None:
        stop = pytest.fail if os.environ.get("NUNTWIST_NEEDS_ENGINES") == "1" else pytest.skip
        stop("PostgreSQL is not installed")
    return found


def url_of(*ports: int, database: str = "nuntwist", host: str = "127.0.0.1") -> str:
    """Return the URL that connects to a database as the unprivileged role ``nuntwist``."""
    hosts = ",".join(f"{host}:{port}" for port in ports)
    return f"postgresql://nuntwist:{PASSWORD}@{hosts}/{database}"


class Postgres:
    """A running PostgreSQL server with a role and a database that are both named ``nuntwist``. As a
    context manager, it is stopped and deleted on exit.

    :param primary: if given, this server becomes a standby of that server.
    :param port: the port to listen on; by default a free one.
    :param host: the IP address to listen on.
    """

    def __init__(
        self, primary: Postgres | None = None, port: int = 0, host: str = "127.0.0.1"
    ) -> None:
        self._program = program("postgres")
        self.port = port or free_ports(1)[0]
        self.host = host
        self.url = url_of(self.port, host=host)
        # Use a separate temporary directory, because the server may run as another user, who cannot
        # enter pytest's temporary directories.
        self.directory = Path(tempfile.mkdtemp(prefix="nuntwist-postgresql-"))
        self._own(self.directory)
        self._process: subprocess.Popen[bytes] | None = None
        try:
            if primary is None:
                self._create()
            else:
                source = ("-h", primary.host, "-p", str(primary.port))
                self._run("pg_basebackup", *source, "--write-recovery-conf", "--checkpoint=fast")
                self.start()
        except BaseException:
            self.close()
            raise

    def _create(self) -> None:
        self._run("initdb", "--auth=trust", "--locale=C", "--encoding=UTF8", "--wal-segsize=1")
        with (self.directory / "postgresql.conf").open("a") as settings:
            settings.write(_SETTINGS)
        (self.directory / "pg_hba.conf").write_text(_ACCESS)
        self.start()
        self.sql(f"CREATE ROLE nuntwist LOGIN PASSWORD '{PASSWORD}'", "postgres")
        self.sql("CREATE DATABASE nuntwist OWNER nuntwist", "postgres")

    def _own(self, path: Path) -> None:
        if _OWNER:
            shutil.chown(path, _OWNER["user"])

    def _run(self, name: str, *arguments: str) -> None:
        command = [program(name), "-D", self.directory, "-U", "postgres", "--no-sync", *arguments]
        done = subprocess.run(command, cwd="/", capture_output=True, timeout=120, **_OWNER)
        assert done.returncode == 0, done.stderr

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def pid(self) -> int:
        """The id of the server's first process, which starts all others."""
        assert self._process is not None
        return self._process.pid

    def close(self) -> None:
        """Stop the server, and remove its data."""
        self.crash()
        shutil.rmtree(self.directory, ignore_errors=True)

    def start(self) -> None:
        """Start the server, and wait until it accepts queries."""
        log = self.directory / "server.log"
        with log.open("ab") as output:
            command = [self._program, "-D", self.directory, "-h", self.host, "-p", str(self.port)]
            process = subprocess.Popen(command, cwd="/", stdout=output, stderr=output, **_OWNER)
        self._own(log)
        self._process = process

        def responds() -> bool:
            assert process.poll() is None, log.read_text()
            with suppress(psycopg.OperationalError):
                return bool(self.sql("SELECT 1", "postgres"))
            return False

        wait_until(responds, "PostgreSQL")

    def crash(self) -> None:
        """Stop the server without a clean shutdown, so that its next start runs crash recovery."""
        if self._process is not None and self._process.poll() is None:
            self.resume()
            self._process.send_signal(signal.SIGQUIT)
            self._process.wait(60)
        self._process = None

    def pause(self) -> None:
        """Pause all processes of the server with SIGSTOP. Their connections stay open."""
        self._signal_all(signal.SIGSTOP)

    def resume(self) -> None:
        self._signal_all(signal.SIGCONT)

    def _signal_all(self, number: int) -> None:
        # Signal the children one by one, because each has its own process group.
        assert self._process is not None
        self._process.send_signal(number)
        for child in psutil.Process(self._process.pid).children():
            with suppress(psutil.NoSuchProcess):
                child.send_signal(number)

    def sql(self, statement: str, database: str = "nuntwist") -> list[Any]:
        """Run a statement as the superuser, without waiting for a standby, and return its rows."""
        with psycopg.connect(
            f"postgresql://postgres@{self.host}:{self.port}/{database}",
            options="-c synchronous_commit=local",
            connect_timeout=30,
            autocommit=True,
        ) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def configure(self, name: str, value: str) -> None:
        """Change a setting, and wait until new sessions have it."""
        self.sql(f"ALTER SYSTEM SET {name} = '{value}'")
        self.sql("SELECT pg_reload_conf()")
        wait_until(lambda: self.sql(f"SHOW {name}") == [(value,)], name)

    def use_tls(self, key: Path, certificate: Path) -> None:
        for source, name in ((key, "server.key"), (certificate, "server.crt")):
            copy = Path(shutil.copy(source, self.directory / name))
            copy.chmod(0o600)
            self._own(copy)
        self.configure("ssl", "on")

    def add_standby(self, port: int = 0, host: str = "127.0.0.1") -> Postgres:
        """Start a synchronous standby.

        The standby inherits ``synchronous_standby_names``, so after a promotion it commits no write
        until it has a standby of its own.
        """
        self.configure("synchronous_standby_names", "*")
        standby = Postgres(self, port, host)
        states = "SELECT sync_state FROM pg_stat_replication"
        wait_until(lambda: ("sync",) in self.sql(states), "the standby")
        return standby

    def promote(self) -> None:
        assert self.sql("SELECT pg_promote()") == [(True,)]

    @contextmanager
    def pooler(self, *settings: str) -> Iterator[str]:
        """Run PgBouncer in front of the server, and yield its URL. The test is skipped if PgBouncer
        is not installed."""
        found = shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer")
        if found is None:
            pytest.skip("PgBouncer is not installed")
        (port,) = free_ports(1)
        text = _POOLER.format(server=self.port, port=port) + "\n".join([*settings, ""])
        for name, content in (("pooler.ini", text), ("pooler-users", f'"nuntwist" "{PASSWORD}"\n')):
            (self.directory / name).write_text(content)
            self._own(self.directory / name)

        def listens() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        with subprocess.Popen([found, "-q", "pooler.ini"], cwd=self.directory, **_OWNER) as process:
            try:
                wait_until(listens, "PgBouncer")
                yield url_of(port)
            finally:
                process.kill()
