"""Each way to copy a deployment on an engine leaves the original as it was.

Every copy has the credentials of the original and can reach it, but is given none of its addresses.
"""

import shlex
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.support.browsers.domain import Mail, served
from tests.support.documents import ROOT, blocks
from tests.support.processes.harness import LIMIT, Process, wait_until
from tests.support.processes.instances import Served, nun_db
from tests.support.processes.ports import free_ports
from tests.support.processes.visitor import ORIGIN, PHOTO_RULE, Visitor
from tests.support.servers import nats
from tests.support.servers.postgresql import Postgres, program, url_of
from tests.support.servers.s3 import BUCKET, KEY_ID, SECRET, WEED, Seaweed, objects_under

GUIDE = ROOT / "docs/operations/staging.md"
ADVICE = "backup-app on the original, and restore-app under a new NUN_SET_NAME"
UNREADY = "this node's engine lacks commits of the primary"


def succeed(*arguments: str | Path, **variables: str) -> str:
    status, output = nun_db(*arguments, **variables)
    assert status == 0, output
    return output


def run_at(server: Served, *arguments: str | Path) -> tuple[int, str]:
    return nun_db(*arguments, **server.variables, NUN_URL=server.url)


def set_price(server: Served, price: str, timeout: float = LIMIT) -> bool:
    return run_at(server, f"--timeout={timeout}", "set", "-d", "app", "price", price)[0] == 0


class Original:
    """An instance on PostgreSQL and S3, with a key, an account and an uploaded file."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        self._stack = stack
        self.directory = directory
        self.postgres = stack.enter_context(Postgres())
        self._s3 = stack.enter_context(Seaweed(directory / "s3"))
        self.settings = {
            "NUN_USER": "admin",
            "NUN_PWD": "a-long-password",
            "NUN_CLUSTER_SECRET": "the-secret-of-the-instances",
            "NUN_OPLOG": self.postgres.url,
            "NUN_FILES": f"s3://{BUCKET}/files",
            "NUN_S3_API_URL": f"http://127.0.0.1:{self._s3.address[1]}",
            "NUN_S3_KEY_ID": KEY_ID,
            "NUN_S3_SECRET_KEY": SECRET,
            "ACCOUNTS_ORIGIN": ORIGIN,
            "ACCOUNTS_SIGN_UP": "open",
            "ACCOUNTS_MAIL": f"smtp://{stack.enter_context(served(Mail))}",
        }
        succeed("init", "--accounts", directory / "notes")
        rules = directory / "notes/rules.toml"
        rules.write_text(rules.read_text() + PHOTO_RULE)
        self.instance = self.serve("original").ready()
        self.ann = Visitor(self.instance.port)
        self.ann.sign_in()
        self.ann.photo(upload="sunrise")
        assert set_price(self.instance, "10")

    def serve(self, name: str, **changes: str) -> Served:
        """Start the application in the data directory ``name``, with some settings changed."""
        server = Served(self.directory / "notes", self.directory / name, **self.settings | changes)
        return self._stack.enter_context(server)

    def state(self) -> dict[str, Any]:
        status: Any = self.instance.admin.status()
        return {
            "data": run_at(self.instance, "ls", "-d", "app", "*"),
            "log": (status["state"], status["epoch"], status["last"]),
            "members": [replica["address"] for replica in status["replicas"]],
            "objects": objects_under(self._s3.client, "files"),
            "readiness": self.instance.get("/readyz").status_code,
        }


@pytest.fixture
def original(tmp_path: Path) -> Iterator[Original]:
    with ExitStack() as stack:
        yield Original(stack, tmp_path)


def dump_and_load(postgres: Postgres) -> str:
    """Copy the database with ``pg_dump``, and return the URL of the copy."""
    postgres.sql("CREATE DATABASE staging OWNER nuntwist")
    url = url_of(postgres.port, database="staging")
    dump = subprocess.check_output([program("pg_dump"), postgres.url], timeout=LIMIT)
    subprocess.check_output([program("psql"), "-vON_ERROR_STOP=1", url], input=dump, timeout=LIMIT)
    return url


def by_postgresql(original: Original) -> Served:
    url = dump_and_load(original.postgres)
    copy = original.serve("copy", NUN_OPLOG=url).wait_for("listening for other instances")
    assert not set_price(copy, "99", timeout=3)
    stranger = original.serve("stranger", NUN_OPLOG=url, NUN_CLUSTER_SECRET="the-secret-of-staging")
    assert stranger.wait_for(ADVICE).process.wait(LIMIT) == 1
    copy.wait_for(ADVICE)
    assert copy.get("/readyz").text == f"not ready: {UNREADY}\n"
    assert "is ready" not in copy.log
    assert "Allow connections between the instances" not in copy.log
    return copy


def change_and_purge(copy: Served) -> Served:
    """Change the data of a working copy, and try to delete the original's file through it."""
    assert run_at(copy, "get", "-d", "app", "price") == (0, "10\n")
    assert set_price(copy, "99")
    assert run_at(copy, "rm", "-d", "app", "photo")[0] == 0
    assert "another deployment" in run_at(copy, "files", "purge", "-d", "app")[1]
    return copy


def restore_as_documented(original: Original, **changes: str) -> tuple[int, str]:
    """Run the guide's command with some settings changed."""
    _back_up, restore = blocks(GUIDE, "sh", "Copy an application")
    *command, folder = shlex.split(restore)[1:]
    return nun_db(*command, original.directory / folder, **original.settings | changes)


def by_backup(original: Original) -> Served:
    backup = original.directory / "for-staging"
    succeed("backup-app", backup, **original.instance.variables)
    assert restore_as_documented(original)[0] == 1
    assert restore_as_documented(original, NUN_SET_NAME="staging")[0] == 0
    copy = original.serve("copy", NUN_SET_NAME="staging").ready()
    tester = Visitor(copy.port)
    tester.sign_in()
    assert tester.photo() == "sunrise"
    read = "get", "-d", "app", "--token", tester.token, "photo"
    assert run_at(copy, *read)[0] == 0
    assert run_at(original.instance, "--timeout=3", *read)[0] == 1
    return change_and_purge(copy)


def by_oplog_recover(original: Original) -> Served:
    archive = original.directory / "recovered.nun"
    until = f"--until={original.instance.admin.status()['last']}"
    succeed("oplog", "recover", until, archive, **original.instance.variables)
    copy = original.serve("copy", NUN_SET_NAME="staging").ready()
    succeed("restore", "--force", archive, **copy.variables, NUN_URL=copy.url)
    return change_and_purge(copy)


def by_directory(original: Original) -> Served:
    # Under the original's name and URL, the directory would be the cache of one more instance.
    subprocess.run(["cp", "-a", "original", "copy"], cwd=original.directory, check=True)
    copy = original.serve("copy", NUN_SET_NAME="staging").wait_for("this node keeps its data")
    assert not set_price(copy, "99", timeout=3)
    assert copy.get("/readyz").status_code == 503
    return copy


def by_directory_and_postgresql(original: Original) -> Served:
    subprocess.run(["cp", "-a", "original", "copy"], cwd=original.directory, check=True)
    return by_postgresql(original)


@pytest.mark.campaign
@pytest.mark.skipif(WEED is None, reason="SeaweedFS is not installed")
@pytest.mark.parametrize(
    "make_copy",
    [
        by_postgresql,
        pytest.param(by_backup, marks=pytest.mark.campaign),
        pytest.param(by_oplog_recover, marks=pytest.mark.campaign),
        pytest.param(by_directory, marks=pytest.mark.campaign),
        pytest.param(by_directory_and_postgresql, marks=pytest.mark.campaign),
    ],
)
def test_a_copy_of_an_instance_leaves_it_as_it_was(
    original: Original, make_copy: Callable[[Original], Served]
) -> None:
    before = original.state()
    assert "price" in before["data"][1]
    assert b"sunrise" in before["objects"].values()
    copy = make_copy(original)
    assert original.state() == before
    copy.stop()
    shutil.rmtree(copy.variables["NUN_DBS_DIR"])
    assert original.state() == before
    assert original.ann.photo() == "sunrise"
    assert set_price(original.instance, "11")


def node_on(server: nats.NatsServer, directory: Path) -> Process:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    variables = {"NUN_TCP_ADDR": address, "NUN_EXTERNAL_ADDR": address}
    return Process(directory, variables=variables | {"NUN_OPLOG": nats.url_of(server.port)})


@pytest.mark.campaign
@pytest.mark.parametrize("is_busy", [False, True])
def test_a_copy_of_nats_leaves_the_original_as_it_was(tmp_path: Path, is_busy: bool) -> None:
    with nats.single(tmp_path) as server, node_on(server, tmp_path / "original") as node:

        def state() -> str:
            return node.admin("use-db shop tok", "get price", "cluster-state")

        def is_found_out() -> bool:
            if is_busy:
                node.admin("use-db shop tok", "increment visits")
            copy.admin("use-db shop tok", "set price 99")
            assert state() == before
            return ADVICE in copy.log

        wait_until(lambda: "is ready" in node.log, "the original")
        node.create("shop")
        node.admin("use-db shop tok", "set price 10")
        before = state()
        assert "value 10" in before
        shutil.copytree(server.directory / "data", tmp_path / "staging/nats/data")
        with nats.single(tmp_path / "staging") as other, node_on(other, tmp_path / "copy") as copy:
            wait_until(is_found_out, "the advice")
            assert "is ready" not in copy.log
        assert state() == before
