"""An instance whose host name for PostgreSQL moves, on purpose or by mistake, and the runbooks."""

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
import pytest

from nuntwist.client import connect
from tests.support.browsers.domain import Mail, served
from tests.support.documents import block
from tests.support.processes.harness import LIMIT, ROOT, wait_until
from tests.support.processes.instances import Served, nun_db
from tests.support.processes.visitor import ORIGIN, Visitor
from tests.support.servers.postgresql import Postgres, program, url_of

RUNBOOKS = ROOT / "docs/operations/engine-runbooks.md"
OTHER_HOST = "127.0.0.2"
SESSIONS = "SELECT pid FROM pg_stat_activity WHERE usename = 'nuntwist'"
RESOLVER = """
import pathlib, socket

def getaddrinfo(host, *arguments, resolve=socket.getaddrinfo, **options):
    if host == "postgres.test":
        host = pathlib.Path(__file__).with_name("address").read_text()
    return resolve(host, *arguments, **options)

socket.getaddrinfo = getaddrinfo
"""


class Application:
    """An instance with a note and a signed-in user, which reaches PostgreSQL by a host name."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self._stack = stack
        self._folder = folder
        self.postgres = stack.enter_context(Postgres())
        (folder / "sitecustomize.py").write_text(RESOLVER)
        self.point_name_to(self.postgres)
        self.settings = {
            "NUN_USER": "admin",
            "NUN_PWD": "a-long-password",
            "NUN_CLUSTER_SECRET": "the-secret-of-the-instances",
            "NUN_OPLOG": url_of(self.postgres.port, host="postgres.test"),
            "ACCOUNTS_ORIGIN": ORIGIN,
            "ACCOUNTS_SIGN_UP": "open",
            "ACCOUNTS_MAIL": f"smtp://{stack.enter_context(served(Mail))}",
            "PYTHONPATH": f"{folder}:{ROOT}",
        }
        assert nun_db("init", "--accounts", folder / "notes")[0] == 0
        self.instance = self.serve("first").ready()
        self._ann = Visitor(self.instance.port)
        self._ann.sign_in()
        self._user = self._current_user()
        self.write("first")

    def serve(self, name: str) -> Served:
        instance = Served(self._folder / "notes", self._folder / name, **self.settings)
        return self._stack.enter_context(instance)

    def other_server(self, primary: Postgres | None = None) -> Postgres:
        return self._stack.enter_context(Postgres(primary, self.postgres.port, OTHER_HOST))

    def point_name_to(self, server: Postgres) -> None:
        draft = self._folder / "next-address"
        draft.write_text(server.host)
        draft.replace(self._folder / "address")

    def shell(self, commands: str, new: Postgres) -> str:
        """Run commands of PostgreSQL, which must succeed, and return their output."""
        path = f"{Path(program('pg_dump')).parent}:{os.defpath}"
        return subprocess.check_output(
            ["sh", "-ec", commands],
            env={"PATH": path, "OLD_URL": self.postgres.url, "NEW_URL": new.url},
            cwd=self._folder,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=LIMIT,
        )

    def write(self, note: str) -> None:
        with connect(self.instance.url, "app", user="admin", token="a-long-password") as db:
            db.set("note", note)

    def check_serves(self, note: str) -> None:
        wait_until(self._is_ready, "a ready instance")
        with connect(self.instance.url, "app", user="admin", token="a-long-password") as db:
            assert db.get("note") == note
        self.write(note)
        wait_until(lambda: self._current_user() == self._user, "the signed-in user")
        assert "Traceback" not in self.instance.log

    def _is_ready(self) -> bool:
        with suppress(httpx.TransportError):
            return self.instance.get("/readyz").is_success
        return False

    def _current_user(self) -> str | None:
        self._ann.url = self.instance.url
        response = self._ann.send("POST", "/accounts/token")
        return str(response.json()["user"]) if response.is_success else None


@pytest.fixture
def app(tmp_path: Path) -> Iterator[Application]:
    with ExitStack() as stack:
        yield Application(stack, tmp_path)


def test_the_runbook_moves_an_application(app: Application) -> None:
    app.instance.stop()
    new = app.other_server()
    copy = block(RUNBOOKS, "sh", "Move or upgrade PostgreSQL")
    assert app.shell(copy, new) == ""
    app.postgres.crash()
    app.point_name_to(new)
    app.instance = app.serve("second").ready()
    app.check_serves("first")


@pytest.mark.campaign
def test_a_dump_that_was_restored_under_a_running_instance_is_repaired(app: Application) -> None:
    new = app.other_server()
    app.shell('pg_dump --file=dump.sql "$OLD_URL"', new)
    app.point_name_to(new)
    app.postgres.crash()
    app.instance.wait_for("this node still has them")
    assert "nuntwist_heads_pkey" in app.shell('psql --file=dump.sql "$NEW_URL"', new)

    status, output = nun_db("accept-loss", **app.settings)
    assert (status, "If a log has entries above its head" in output) == (1, True), output
    assert app.serve("second").wait_for("entries above its head").process.wait(LIMIT) == 1

    repair = block(RUNBOOKS, "sql", "If a log has entries above its head")
    assert app.shell(f'psql --command="{repair}" "$NEW_URL"', new) == "INSERT 0 1\n"
    wait_until(lambda: re.search("node lacks them|only heartbeats", app.instance.log), "the repair")
    assert nun_db("accept-loss", **app.settings)[0] == 0
    app.instance.wait_for("the earlier data was moved")
    app.check_serves("first")


@pytest.mark.sample(1)
@pytest.mark.parametrize("finding", ["still has them", "has seen only heartbeats"])
def test_an_instance_and_its_accounts_return_from_a_stale_server(
    app: Application, finding: str
) -> None:
    stale = app.other_server(app.postgres)
    stale.promote()
    note = "second" if finding == "still has them" else "first"
    if note == "second":
        app.write(note)
    else:
        # The primary appends an empty entry for each instance that joins.
        app.serve("second").ready().stop()
    app.point_name_to(stale)
    app.postgres.sql(f"SELECT pg_terminate_backend(pid) FROM ({SESSIONS}) sessions")
    app.instance.wait_for("nun-db accept-loss")
    assert finding in nun_db("status", **app.settings, NUN_URL=app.instance.url)[1]
    # Two lasting connections are those of the node, and the third is that of the accounts.
    lasting = f"{SESSIONS} AND backend_start < now() - interval '1 s'"
    wait_until(lambda: len(stale.sql(lasting)) >= 3, "the accounts on the stale server")

    app.point_name_to(app.postgres)
    wait_until(lambda: not stale.sql(SESSIONS), "the return of all connections")
    app.check_serves(note)
    assert app.postgres.sql("SELECT * FROM nuntwist_losses") == []
