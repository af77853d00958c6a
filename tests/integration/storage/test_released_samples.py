"""What earlier releases have stored opens whole, and then takes writes that survive a restart.

tests/recorded/releases/README.md describes the samples.
"""

import shutil
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from secrets import token_hex
from typing import Any

import pytest

from nuntwist.client import connect
from tests.support.processes.command_line import url
from tests.support.processes.harness import LIMIT, Process, no_trace_of_trouble, wait_until
from tests.support.processes.instances import Served, nun_db
from tests.support.processes.ports import free_ports
from tests.support.samples import accounts, databases, dumps
from tests.support.samples.sample import (
    ADMIN,
    ON_ENGINE,
    all_in_s3,
    as_instance,
    described,
    each_sample,
    files_in_s3,
)
from tests.support.servers import nats
from tests.support.servers.postgresql import Postgres
from tests.support.servers.s3 import Seaweed

IN_PLACE = """
from nuntwist.server import replicas
from nuntwist.storage.data_directory import DiskFiles
DiskFiles.born = lambda *_: 0
replicas._boot_id = lambda: "another boot"
"""
"""Lets a node take the copy of a data directory for the original, after a reboot."""
with_and_without_disk = pytest.mark.parametrize("has_disk", [True, False], ids=["disk", "no disk"])


@pytest.fixture
def postgres() -> Iterator[Postgres]:
    with Postgres() as server:
        yield server


@pytest.fixture
def mail() -> Iterator[dict[str, str]]:
    with accounts.mail_settings() as settings:
        yield settings


@pytest.fixture
def prefix() -> str:
    return token_hex(4)


def succeed(*arguments: str | Path, text: str = "", **variables: str) -> None:
    status, output = nun_db(*arguments, text=text, **variables)
    assert status == 0, output


def write_more(node_url: str, expected: dict[str, Any]) -> None:
    """Change an old key, and upload a file if the sample has files."""
    with connect(node_url, "shop", token=databases.TOKENS["shop"], timeout=LIMIT) as db:
        db.merge("cards/1", {"votes": 5})
        if "photos/1" in expected["shop"]["keys"]:
            db.upload("photos/1", b"a new file")
        assert db.get("cards/1") == {"title": "tea", "votes": 5}


def add_accounts(port: int, settings: dict[str, str]) -> dict[str, str]:
    """Add an account by a sign-up, and one whose id needs migration 0002. Return their ids."""
    long_id = "x" * 100
    succeed("accounts", "import", "-", text=f"email,id\nlong@example.com,{long_id}\n", **settings)
    new_id = accounts.sign_up(port, "new@example.com")
    return {"long@example.com": f"account:{long_id}", "new@example.com": new_id}


def check_node(
    directory: Path, sample: Path, settings: dict[str, str], has_disk: bool = True
) -> None:
    """Start a node on a sample, write, and start it again.

    :param has_disk: whether the node has its data directory at each start.
    """
    description = described(sample)
    expected = description["databases"]
    node = Process(directory / "node", variables=settings, setup=IN_PLACE)
    if has_disk:
        shutil.copytree(sample / "data", node.data)
    else:
        expected = description.get("databases_in_bucket", expected)
    with node:
        wait_until(lambda: "is ready" in node.log, "the node")
        databases.check_databases(node.address("HTTP"), expected)
        write_more(url(node), expected)
        changed = databases.read_all(node.address("HTTP"))
        assert node.stop() == 0
        no_trace_of_trouble(node.log)
    if not has_disk:
        shutil.rmtree(node.data)
    with node:
        wait_until(lambda: "is ready" in node.log, "the node")
        databases.check_databases(node.address("HTTP"), changed)


def check_served(
    directory: Path, sample: Path, settings: dict[str, str], is_restored: bool
) -> None:
    """Serve the application of a sample, write, and serve it again."""
    description = described(sample)
    app = shutil.copytree(sample / "app", directory / "app")
    with Served(app, directory / "data", **settings) as server:
        address = (server.host, server.ready().port)
        databases.check_databases(address, description["databases"], is_restored)
        accounts.check_application(address, description["accounts"])
        write_more(server.url, description["databases"])
        changed = databases.read_all(address)
        added = add_accounts(server.port, server.variables)
        server.stop()
    with Served(app, directory / "data", **settings) as server:
        databases.check_databases((server.host, server.ready().port), changed)
        assert {email: accounts.sign_up(server.port, email) for email in added} == added


def check_accounts_server(directory: Path, sample: Path, mail: dict[str, str]) -> None:
    """Run an accounts server on the folder ``accounts``, add accounts, and run it again."""
    recorded = described(sample)["accounts"]
    settings = mail | {"ACCOUNTS_DATA": str(directory / "accounts")}
    accounts.prolong_sessions(directory / "accounts")
    with accounts.accounts_server(directory, **settings) as port:
        accounts.check_accounts(port, recorded)
        added = add_accounts(port, settings)
    with accounts.accounts_server(directory, **settings) as port:
        assert {email: accounts.sign_up(port, email) for email in added} == added


@each_sample("disk", "uploads-in-s3", "s3", "nats", "postgresql", "application", "instance")
def test_a_description_has_what_was_written(sample: Path) -> None:
    """The other tests compare with the descriptions, and would also pass on empty samples."""
    contents = described(sample)["databases"]
    keys = contents["shop"]["keys"]
    written = databases.VALUES | {"cards/1": {"title": "tea", "votes": 4}, "offers/long": 1}
    assert {key: keys[key]["value"] for key in written} == written
    assert (keys["price"]["value"], keys["price"]["classic_version"]) == (3, "2")
    assert not any(key.startswith("removed/") for key in keys)
    assert contents["shop"]["rules"].startswith(databases.RULES)
    assert list(contents["access"].values()) == [None, "forbidden", None, "forbidden", "invalid"]
    if databases.FILE_RULES in contents["shop"]["rules"]:
        for key, content in databases.FILES.items():
            assert keys[key]["sha256"] == sha256(content).hexdigest()


@each_sample("disk")
def test_a_data_directory_with_uploads(sample: Path, tmp_path: Path) -> None:
    check_node(tmp_path, sample, {})


@each_sample("uploads-in-s3")
def test_uploads_in_s3(sample: Path, tmp_path: Path, s3: Seaweed, prefix: str) -> None:
    dumps.load_bucket(s3, prefix, sample / "bucket")
    check_node(tmp_path, sample, files_in_s3(s3, prefix))


@with_and_without_disk
@each_sample("s3")
def test_snapshots_in_s3(
    sample: Path, has_disk: bool, tmp_path: Path, s3: Seaweed, prefix: str
) -> None:
    dumps.load_bucket(s3, prefix, sample / "bucket")
    check_node(tmp_path, sample, all_in_s3(s3, prefix), has_disk)


@with_and_without_disk
@each_sample("nats")
def test_a_log_in_nats(sample: Path, has_disk: bool, tmp_path: Path) -> None:
    with nats.single(tmp_path) as server:
        dumps.load_nats(server, sample / "streams.json")
        check_node(tmp_path, sample, ON_ENGINE | {"NUN_OPLOG": nats.url_of(server.port)}, has_disk)


@with_and_without_disk
@each_sample("postgresql")
def test_a_log_in_postgresql(
    sample: Path, has_disk: bool, tmp_path: Path, postgres: Postgres
) -> None:
    dumps.load_postgresql(postgres, sample / "postgresql.sql")
    check_node(tmp_path, sample, ON_ENGINE | {"NUN_OPLOG": postgres.url}, has_disk)


@each_sample("accounts")
def test_accounts_in_sqlite(sample: Path, tmp_path: Path, mail: dict[str, str]) -> None:
    data = tmp_path / "accounts"
    data.mkdir()
    shutil.copy(sample / "secret", data)
    script = (sample / "accounts.sql").read_text(encoding="utf-8")
    dumps.run_sqlite(data / "accounts.sqlite3", script)
    check_accounts_server(tmp_path, sample, mail)


@each_sample("accounts")
def test_a_backup_of_accounts(sample: Path, tmp_path: Path, mail: dict[str, str]) -> None:
    data = tmp_path / "accounts"
    succeed("accounts", "restore", sample / "accounts.zip", ACCOUNTS_DATA=str(data))
    check_accounts_server(tmp_path, sample, mail)


@each_sample("instance")
def test_an_application_in_postgresql(
    sample: Path, tmp_path: Path, postgres: Postgres, s3: Seaweed, prefix: str, mail: dict[str, str]
) -> None:
    dumps.load_postgresql(postgres, sample / "postgresql.sql")
    dumps.load_bucket(s3, prefix, sample / "bucket")
    accounts.prolong_sessions(postgres)
    settings = ADMIN | mail | as_instance(postgres, s3, prefix)
    check_served(tmp_path, sample, settings, is_restored=False)


def restore_app(directory: Path, sample: Path, settings: dict[str, str]) -> None:
    # A restore makes hard links to the files of the backup.
    backup = shutil.copytree(sample / "backup", directory / "backup")
    data = directory / "data"
    data.mkdir()
    (port,) = free_ports(1)
    succeed("restore-app", "--force", backup, NUN_DBS_DIR=str(data), PORT=str(port), **settings)


@each_sample("application")
def test_an_app_backup_on_a_volume(sample: Path, tmp_path: Path, mail: dict[str, str]) -> None:
    restore_app(tmp_path, sample, ADMIN | mail)
    accounts.prolong_sessions(tmp_path / "data/accounts")
    check_served(tmp_path, sample, ADMIN | mail, is_restored=True)


@each_sample("instance")
def test_an_app_backup_in_postgresql(
    sample: Path, tmp_path: Path, postgres: Postgres, s3: Seaweed, prefix: str, mail: dict[str, str]
) -> None:
    settings = ADMIN | mail | as_instance(postgres, s3, prefix)
    restore_app(tmp_path, sample, settings)
    accounts.prolong_sessions(postgres)
    check_served(tmp_path, sample, settings, is_restored=True)
