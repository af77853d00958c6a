"""Runs the code of a commit, and saves what it has stored. Each function records one kind."""

import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from tests.support.processes.harness import Process, clean_environment, wait_until
from tests.support.processes.instances import Served, nun_db
from tests.support.samples import accounts, databases, dumps
from tests.support.samples.databases import Address
from tests.support.samples.sample import ADMIN, ON_ENGINE, all_in_s3, as_instance, files_in_s3
from tests.support.servers import nats
from tests.support.servers.postgresql import Postgres
from tests.support.servers.s3 import Seaweed
from tests.support.upgrades.release import extract_commit

Description = dict[str, Any]

_PREFIX = "sample"
_UPLOAD = """
import sys
from nuntwist.client import connect
url, token, key = sys.argv[1:]
with connect(url, "shop", token=token) as db:
    db.upload(key, sys.stdin.buffer.read(), name="résumé.bin", type="application/octet-stream")
"""
_LOWER_THRESHOLDS = """
from nuntwist.{module} import Limits
initialize = Limits.__init__
Limits.__init__ = lambda self, **fields: initialize(self, **fields | {changes})
"""
"""Makes a node write checkpoints or deltas for little data. It changes no format."""


class Release:
    """The code of a commit.

    :param scratch: an empty folder. It must be the working directory, so that ``python -m`` does
        not find the code of the checkout.
    """

    def __init__(self, commit: str, scratch: Path) -> None:
        self.scratch = scratch
        self._code = scratch / "code"
        self._code.mkdir()
        extract_commit(commit, self._code)
        self.variables = {"PYTHONPATH": str(self._code), **ADMIN}
        (self.version,) = re.findall(r"\d+\.\d+\.\d+", self.run("--version"))
        self.has_files = (self._code / "nuntwist/features/files").is_dir()
        self.has_passwords = (self._code / "nuntwist/accounts/passwords.py").exists()

    def run(self, *arguments: str | Path, text: str = "", **variables: str) -> str:
        """Run a subcommand of ``nun-db`` that must succeed, and return its output."""
        status, output = nun_db(*arguments, text=text, **self.variables | variables)
        assert status == 0, output
        return output

    @contextmanager
    def node(self, settings: dict[str, str], **limits: int) -> Iterator[Process]:
        """Run a node, with other values for some fields of ``Limits``."""
        (source,) = [
            path
            for path in (self._code / "nuntwist").rglob("*.py")
            if b"\nclass Limits:" in path.read_bytes()
        ]
        module = ".".join(source.relative_to(self._code / "nuntwist").with_suffix("").parts)
        setup = _LOWER_THRESHOLDS.format(module=module, changes=limits)
        variables = self.variables | settings
        with Process(self.scratch / "node", variables=variables, setup=setup) as node:
            wait_until(lambda: f"nuntwist {self.version} is ready" in node.log, "the node")
            yield node

    def write_first_half(self, address: Address, has_files: bool = True) -> None:
        """Write the first keys, and upload files with the release's own client."""
        has_files = has_files and self.has_files
        databases.write_first_half(address, has_files)
        if not has_files:
            return
        node_url = "http://{}:{}".format(*address)
        environment = clean_environment(**self.variables)
        for key, content in databases.FILES.items():
            command = [sys.executable, "-c", _UPLOAD, node_url, databases.TOKENS["shop"], key]
            subprocess.run(command, input=content, env=environment, check=True)


def _snapshot(address: Address) -> None:
    databases.run(address, "shop", "snapshot false shop|Archive-2|$admin")


def _finish(node: Process, folder: Path) -> Description:
    """Add an entry to the log, and kill the node before a snapshot has that entry."""
    address = node.address("HTTP")
    databases.run(address, "shop", "set last in-the-log")
    contents = databases.read_all(address)
    assert databases.has_expiring_key(address)
    node.kill()
    dumps.save_directory(node.data, folder / "data")
    return {"databases": contents}


def _record_node(release: Release, folder: Path, settings: dict[str, str]) -> Description:
    with release.node(settings) as node:
        address = node.address("HTTP")
        release.write_first_half(address)
        _snapshot(address)
        databases.write_second_half(address)
        return _finish(node, folder)


def record_disk(release: Release, folder: Path) -> Description:
    """Record a data directory, with its folder of uploaded files."""
    return _record_node(release, folder, {})


def record_uploads_in_s3(release: Release, folder: Path) -> Description:
    """Record a data directory whose uploaded files are in a bucket."""
    with Seaweed(release.scratch / "s3") as s3:
        description = _record_node(release, folder, files_in_s3(s3, _PREFIX))
        dumps.save_bucket(s3, _PREFIX, folder / "bucket")
    return description


def record_s3(release: Release, folder: Path) -> Description:
    """Record a bucket with snapshots, and the data directory of its node."""
    with Seaweed(release.scratch / "s3") as s3:
        settings = all_in_s3(s3, _PREFIX)
        if not release.has_files:
            del settings["NUN_FILES"]
        limits = {} if release.version == "1.0.0" else {"delta_file": 0}
        with release.node(settings, **limits) as node:
            address = node.address("HTTP")
            release.write_first_half(address)
            # A delta is written only if it is small beside its base.
            databases.run(address, "shop", f"set text/long {'0123456789' * 300}")
            _snapshot(address)
            databases.write_second_half(address)
            _snapshot(address)
            in_bucket = databases.read_all(address)
            description = _finish(node, folder)
        dumps.save_bucket(s3, _PREFIX, folder / "bucket")
    return description | {"databases_in_bucket": in_bucket}


def _record_engine(release: Release, folder: Path, engine_url: str) -> Description:
    with release.node({"NUN_OPLOG": engine_url, **ON_ENGINE}, replay=16_000) as node:
        address = node.address("HTTP")
        release.write_first_half(address, has_files=False)
        # The second checkpoint trims the log, so a reader cannot do without the checkpoint.
        for count in (1, 2):
            databases.run(address, "shop", f"set filler {'x' * 6000}", "remove filler")
            wait_until(lambda n=count: node.log.count("a checkpoint of") >= n, "a checkpoint")
        databases.write_second_half(address)
        return _finish(node, folder)


def record_nats(release: Release, folder: Path) -> Description:
    """Record the streams of a node on NATS, and its data directory."""
    with nats.single(release.scratch) as server:
        description = _record_engine(release, folder, nats.url_of(server.port))
        dumps.save_nats(server, folder / "streams.json")
    return description


def record_postgresql(release: Release, folder: Path) -> Description:
    """Record the tables of a node on PostgreSQL, and its data directory."""
    with Postgres() as server:
        description = _record_engine(release, folder, server.url)
        dumps.save_postgresql(server, folder / "postgresql.sql")
    return description


def record_accounts(release: Release, folder: Path) -> Description:
    """Record the folder of an accounts server on SQLite, and a backup of it."""
    data = release.scratch / "accounts"
    with accounts.mail_settings(release.has_passwords) as mail:
        settings = release.variables | mail | {"ACCOUNTS_DATA": str(data)}
        command = partial(release.run, "accounts", **settings)
        with accounts.accounts_server(release.scratch, **settings) as port:
            created = accounts.create_accounts(port, command)
            command("backup", folder / "accounts.zip")
    dumps.save_sqlite(data / "accounts.sqlite3", folder / "accounts.sql")
    shutil.copy(data / "secret", folder)
    return {"accounts": created}


def _record_application(release: Release, folder: Path, settings: dict[str, str]) -> Description:
    app = folder / "app"
    app.mkdir()
    (app / "rules.toml").write_text(accounts.APP_RULES)
    with ExitStack() as stack:
        mail = stack.enter_context(accounts.mail_settings(release.has_passwords))
        variables = release.variables | mail | settings
        server = stack.enter_context(Served(app, release.scratch / "data", **variables))
        server.wait_for(f"nuntwist {release.version} is ready")
        address = (server.host, server.port)
        command = partial(release.run, "accounts", **server.variables)
        created = accounts.create_accounts(server.port, command)
        accounts.write_notes(address, created)
        release.write_first_half(address)
        databases.write_second_half(address)
        release.run("backup-app", folder / "backup", **server.variables)
        contents = databases.read_all(address)
        assert databases.has_expiring_key(address)
    return {"accounts": created, "databases": contents}


def record_application(release: Release, folder: Path) -> Description:
    """Record the backup of an application on a volume."""
    return _record_application(release, folder, {})


def record_instance(release: Release, folder: Path) -> Description:
    """Record the tables and the bucket of an application on PostgreSQL, and its backup."""
    with Postgres() as server, Seaweed(release.scratch / "s3") as s3:
        settings = as_instance(server, s3, _PREFIX)
        description = _record_application(release, folder, settings)
        dumps.save_postgresql(server, folder / "postgresql.sql")
        dumps.save_bucket(s3, _PREFIX, folder / "bucket")
    return description


KINDS: dict[str, Callable[[Release, Path], Description]] = {
    "disk": record_disk,
    "uploads-in-s3": record_uploads_in_s3,
    "s3": record_s3,
    "nats": record_nats,
    "postgresql": record_postgresql,
    "accounts": record_accounts,
    "application": record_application,
    "instance": record_instance,
}
