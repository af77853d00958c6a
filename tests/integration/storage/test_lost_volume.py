"""The recipe for a lost volume in docs/operations/lost-volume.md, with snapshots in S3."""

import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from secrets import token_hex

import pytest

from nuntwist.client import Admin, connect
from tests.support.browsers.domain import Mail, served
from tests.support.documents import ROOT, block, blocks
from tests.support.processes.command_line import url
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import LIMIT, PASSWORD, USER, clean_environment, wait_until
from tests.support.processes.instances import NUN_DB, Served, nun_db
from tests.support.processes.ports import free_ports
from tests.support.processes.production import Production, lose_disks, shell, upload
from tests.support.processes.visitor import ORIGIN, PHOTO_RULE, Visitor
from tests.support.replaced_data import instructions
from tests.support.servers.s3 import BUCKET, Seaweed, objects_under, snapshot_settings

GUIDE = ROOT / "docs/operations/lost-volume.md"
CHECK = block(GUIDE, "sh", "Check whether S3 has newer snapshots")
RESTORE_ACCOUNTS, AFTER_START = blocks(GUIDE, "sh", "Start from newer snapshots")
RESTORE = block(GUIDE, "sh", "Restore the backup")
JOB_RULES = """
[keys.reminded]
read = "signed-in"

[functions.remind]
call = "signed-in"
rate = "30/minute"
max_bytes = 100
"""
JOB_FUNCTIONS = """
import os

@app.transaction
def remind(context) -> None:
    context.schedule(send_reminder, {})

@app.job(attempts=100)
def send_reminder(db) -> None:
    db.set("reminded", os.environ["REMINDER"])
"""


class Container:
    """An application with accounts, whose volume is a folder."""

    def __init__(self, directory: Path, s3: Seaweed, mail: str) -> None:
        self.app = directory / "notes"
        self.volume = directory / "data"
        self.root = token_hex(4)
        (self.port,) = free_ports(1)
        assert nun_db("init", "--accounts", self.app)[0] == 0
        for name, text in (("rules.toml", PHOTO_RULE + JOB_RULES), ("functions.py", JOB_FUNCTIONS)):
            with (self.app / name).open("a") as file:
                file.write(text)
        endpoint = "http://{}:{}".format(*s3.address)
        self.variables = snapshot_settings(endpoint, f"{self.root}/one") | {
            "NUN_USER": "admin",
            "NUN_PWD": "a-long-password",
            "NUN_FILES": f"s3://{BUCKET}/{self.root}/files",
            "ACCOUNTS_ORIGIN": ORIGIN,
            "ACCOUNTS_SIGN_UP": "open",
            "ACCOUNTS_MAIL": f"smtp://{mail}",
        }

    def serve(self, **variables: str) -> Served:
        return Served(self.app, self.volume, port=self.port, **self.variables, **variables)

    def run(self, script: str, status: int = 0) -> str:
        """Run commands of the manual, and return their output."""
        script = script.replace("/data/", f"{self.volume}/").replace("nun-db", " ".join(NUN_DB))
        environment = clean_environment(
            **self.variables, PORT=str(self.port), NUN_DBS_DIR=str(self.volume)
        )
        done = subprocess.run(
            ["bash", "-ec", script], env=environment, capture_output=True, text=True, timeout=LIMIT
        )
        assert done.returncode == status, done
        return done.stdout + done.stderr

    def lose_volume(self) -> None:
        """Replace the volume by a new one that has only a copy of the last backup."""
        lost = self.volume.rename(self.volume.with_name("lost"))
        shutil.copytree(lost / "backup", self.volume / "backup")


@pytest.fixture
def container(tmp_path: Path, s3: Seaweed) -> Iterator[Container]:
    with served(Mail) as mail:
        yield Container(tmp_path, s3, mail)


def test_an_application_returns_with_the_upload_and_the_job_of_its_last_day(
    container: Container, s3: Seaweed
) -> None:
    ann = Visitor(container.port)
    with container.serve() as server:
        server.ready()
        ann.sign_in()
        ann.photo(upload="last night")
        container.run("nun-db backup-app /data/backup")
        ann.photo(upload="today")
        # The job fails on this server, so it stays stored.
        with connect(ann.url, "app", token=ann.token, timeout=LIMIT) as db:
            db.call("remind", {})
        container.run("nun-db exec 'snapshot false $admin'")
    container.lose_volume()
    objects = objects_under(s3.client, container.root)
    for command in (CHECK, RESTORE):
        assert "which are newer than the backup" in container.run(command, status=1)
    assert objects_under(s3.client, container.root) == objects
    assert [path.name for path in container.volume.iterdir()] == ["backup"]

    # A platform starts the application again after the refusal.
    for expected in ("got the snapshots of 2 databases", "recovered 1 database"):
        with container.serve() as server:
            assert server.process.wait(2 * LIMIT) == 1
            assert expected in server.log
            assert "there are no accounts in" in server.log
    assert "can sign in as any user" in container.run(RESTORE_ACCOUNTS)
    with container.serve(REMINDER="sent") as server:
        server.ready()
        assert ann.photo() == "today"
        assert "send_reminder" in container.run(AFTER_START)
        container.run("nun-db jobs retry --state held")
        wait_until(lambda: "sent" in ann.send("GET", "/v1/db/app/keys/reminded").text, "the job")
        assert "deleted 1 file" in container.run("nun-db files purge -d app")
        container.run("nun-db status")


def test_an_orderly_deployment_without_a_disk_keeps_jobs_files_and_links(
    container: Container, start: Start
) -> None:
    container.variables["ACCOUNTS_DATA"] = str(container.app.with_name("accounts"))
    other_site = start()
    other_site.create("shop")
    Admin(url(other_site), USER, PASSWORD).create_user("shop", "ship", "link-secret", "s *")
    ann = Visitor(container.port)
    with container.serve() as server:
        server.ready()
        ann.sign_in()
        ann.photo(upload="last night")
        ann.photo(upload="today")
        with connect(ann.url, "app", token=ann.token, timeout=LIMIT) as db:
            db.call("remind", {})
        server.admin.create_database("shop", "tok")
        server.admin.link_database("shop", [url(other_site)], "ship", "link-secret")
        with connect(ann.url, "shop", token="tok", timeout=LIMIT) as shop:
            shop.set("before", 1)
        wait_until(lambda: "value 1" in other_site.admin("use-db shop tok", "get before"), "a sync")
        server.process.terminate()
        assert server.process.wait(LIMIT) == 0
    other_site.admin("use-db shop tok", "set meanwhile 2")

    # A failed start spoils the hand-over neither for an empty disk, nor for its own.
    for _ in range(2):
        shutil.rmtree(container.volume)
        with socket.create_server(("127.0.0.1", container.port)), container.serve() as server:
            assert server.process.wait(LIMIT) == 1
            assert "got the snapshots" in server.log
            assert "restored" not in server.log
    with container.serve(REMINDER="sent") as server:
        server.ready()
        assert container.run("nun-db jobs list --state held --json") == ""
        wait_until(lambda: "sent" in ann.send("GET", "/v1/db/app/keys/reminded").text, "the job")
        assert "deleted 1 file" in container.run("nun-db files purge -d app")
        with connect(ann.url, "shop", token="tok", timeout=LIMIT) as shop:
            shop.set("after", 3)
            wait_until(lambda: len(shop.query("*")) == 3, "the write of the other site")
        wait_until(lambda: "value 3" in other_site.admin("use-db shop tok", "get after"), "a sync")
        assert "restored" not in container.run("nun-db status") + server.log


def test_only_the_node_that_replaces_another_needs_its_accounts(container: Container) -> None:
    rules = container.app / "rules.toml"
    with_accounts = rules.read_text()
    rules.write_text(with_accounts.replace('[auth.accounts]\nname = "Notes"\n', ""))
    for _ in range(2):
        shutil.rmtree(container.volume, ignore_errors=True)
        with container.serve() as server:
            server.ready()
            if "got the snapshots" in server.log:
                server.admin.set_rules("app", with_accounts)
            server.stop()
    # These are the first accounts of a node that has started from its snapshots.
    rules.write_text(with_accounts)
    with container.serve() as server:
        server.ready().stop()

    shutil.rmtree(container.volume)
    own_prefix = container.variables.pop("NUN_S3_PREFIX")
    with container.serve(NUN_S3_READ_PREFIX=own_prefix, NUN_S3_PREFIX=f"{own_prefix}2") as copy:
        assert "lacks all later writes" in copy.ready().log

    shutil.rmtree(container.volume)
    (container.volume / "accounts").mkdir(parents=True)
    with container.serve(NUN_S3_PREFIX=own_prefix) as server:
        assert "got the snapshots" in server.ready().log


@pytest.mark.campaign
def test_replaced_data_that_came_from_s3_outlasts_the_volume(
    container: Container, s3: Seaweed
) -> None:
    ann = Visitor(container.port)
    with container.serve() as server:
        server.ready()
        ann.sign_in()
        ann.photo(upload="last night")
        container.run("nun-db backup-app /data/backup")
        ann.photo(upload="today")
        server.stop()
    container.lose_volume()
    container.run(RESTORE_ACCOUNTS)
    with container.serve() as server:
        server.ready()
        _, (get_back, _) = instructions(container.run(RESTORE))
        assert ann.photo() == "last night"
        container.run("nun-db files adopt --yes; nun-db files purge -d app")
        server.stop()
    shutil.rmtree(container.volume.with_name("lost"))
    container.lose_volume()
    container.run(RESTORE_ACCOUNTS)
    with container.serve() as server:
        server.ready()
        assert "kept the replaced data in s3://" in container.run(get_back)
        assert ann.photo() == "today"
        server.stop()
    too_small = "NUN_MAX_MEMORY=100 nun-db restore --force --offline /data/backup/data.nun"
    assert "does not fit" in container.run(too_small, status=1)
    assert str(objects_under(s3.client, container.root)).count("/data.nun") == 2


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("state", "message"),
    [
        ("older", "is newer: restore it under a new NUN_S3_PREFIX"),
        ("damaged", "may have newer snapshots"),
        ("without manifest", "may have newer snapshots"),
        ("unreadable", "may have newer snapshots"),
    ],
)
def test_a_backup_is_restored_only_under_a_new_prefix(
    production: Production, state: str, message: str
) -> None:
    (node,) = production.deploy(1)
    upload(node)
    uploaded_at = int(time.time())
    production.write(node)
    wait_until(lambda: time.time() >= uploaded_at + 1, "a backup with a later time")
    shell(node, "NUN_DBS_DIR=dbs nun-db backup-app backup")
    lose_disks(node)
    node.data.mkdir()
    prefix = node.variables["NUN_S3_PREFIX"]
    manifest = {"Bucket": BUCKET, "Key": f"{prefix}/manifest"}
    if state == "damaged":
        production.s3.client.put_object(**manifest, Body=b"damaged")
    elif state == "without manifest":
        production.s3.client.delete_object(**manifest)
    objects = objects_under(production.s3.client, prefix)

    restore = "NUN_DBS_DIR=dbs nun-db restore-app --force backup"
    wrong_key = "NUN_S3_SECRET_KEY=wrong" if state == "unreadable" else ""
    assert message in shell(node, f"! {wrong_key} {restore}")
    assert list(node.data.iterdir()) == []
    node.variables["NUN_S3_PREFIX"] = f"{production.root}/new"
    shell(node, f"{restore}; {restore}")
    shell(node, f"! NUN_S3_PREFIX={prefix} {restore}")
    production.until_complete(node.start())
    assert objects_under(production.s3.client, prefix) == objects
