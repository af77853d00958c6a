"""The commands of docs/operations/runbooks.md, run as they are printed while a client writes.

Only the time in the examples is replaced, and ``systemctl start`` starts the node of the test. Each
test is named after the heading of its runbook, which the first test checks.
"""

import re
import shlex
import shutil
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from nuntwist.client import Admin, NuntwistError, Unauthorized, connect
from tests.support.documents import ROOT, blocks_in
from tests.support.processes.command_line import NUN_DB, url
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import (
    LIMIT,
    PASSWORD,
    USER,
    Process,
    clean_environment,
    wait_until,
)
from tests.support.servers.s3 import WEED, Seaweed, snapshot_settings

PAGE = (ROOT / "docs/operations/runbooks.md").read_text()
RUNBOOKS = {
    section.partition("\n")[0]: "".join(blocks_in(section, "sh"))
    for section in PAGE.split("\n## ")[1:]
    if "```sh" in section
}
EXAMPLE_TIME = "2026-12-27T10:41:00Z"
CUSTOMER_RULES = '[keys."customers/{id}"]\nfile.max_bytes = "1MiB"'
ORDERS = {f"orders/{number}": {"total": number} for number in range(20)}


class Shop:
    """A node with the databases ``shop`` and ``other``, and its operator's shell."""

    def __init__(self, node: Process) -> None:
        self.node = node
        self.moment = EXAMPLE_TIME
        self._receipts = count()
        node.create("shop")
        node.create("other")
        self.write(ORDERS)

    def connect(self, database: str = "shop") -> Any:
        return connect(url(self.node), database, token="tok", timeout=LIMIT)

    def write(self, values: dict[str, Any]) -> None:
        with self.connect() as db:
            db.set_many(values)

    def read(self, pattern: str) -> dict[str, Any]:
        with self.connect() as db:
            return dict(db.query(pattern))

    def note_moment(self) -> None:
        """Use the current time in place of the time in the examples."""
        self.moment = datetime.now(UTC).isoformat()

    def shell(self, script: str, status: int = 0) -> str:
        """Run commands, and return their output."""
        function = f'nun-db() {{ {shlex.join(NUN_DB)} "$@"; }}\n'
        done = subprocess.run(
            ["bash", "-ec", function + script.replace(EXAMPLE_TIME, self.moment)],
            cwd=self.node.directory,
            env=clean_environment(
                NUN_USER=USER,
                NUN_PWD=PASSWORD,
                NUN_URL=url(self.node),
                NUN_DBS_DIR=str(self.node.data),
            ),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=3 * LIMIT,
        )
        print(script, done.stdout, done.stderr, sep="\n")
        assert done.returncode == status
        return done.stdout

    def follow(self, title: str) -> str:
        """Run the commands of a runbook, and return their output."""
        before, start, after = RUNBOOKS[title].partition("systemctl start nuntwist\n")
        output = self.shell(before.removeprefix("systemctl stop nuntwist\n"))
        if start:
            self.node.start()
        return output + self.shell(after)

    @contextmanager
    def writer(self, may_fail: bool = False) -> Iterator[None]:
        """Repeat a transaction that debits ``balance`` and adds a receipt."""
        stop = threading.Event()
        has_begun = threading.Event()
        allowed = [NuntwistError] if may_fail else []

        def write() -> None:
            with self.connect() as db:
                while not stop.wait(0.02):
                    debit = {"op": "increment", "key": "balance", "by": -1}
                    receipt = {"key": f"receipts/{next(self._receipts)}", "value": 1}
                    with suppress(*allowed):
                        db.transaction([debit, receipt])
                    has_begun.set()

        with ThreadPoolExecutor() as pool:
            writing = pool.submit(write)
            try:
                wait_until(lambda: has_begun.is_set() or writing.done(), "the first write")
                yield
            finally:
                stop.set()
                writing.result()

    def check_books(self) -> None:
        """Check that no transaction of the writer was split."""
        with self.connect() as db:
            assert -db.get("balance") == db.count("receipts/*") > 0

    def holders(self, text: str) -> list[str]:
        """Return the suffixes of the files in the data directory that contain a text."""
        files = (path for path in self.node.data.rglob("*") if path.is_file())
        return sorted(path.suffix for path in files if text.encode() in path.read_bytes())

    def lose_disk(self) -> None:
        self.node.kill()
        shutil.rmtree(self.node.data)

    def damage_snapshot(self) -> None:
        (path,) = [p for p in self.node.data.glob("*.part") if b"orders/7" in p.read_bytes()]
        path.write_bytes(path.read_bytes().replace(b"orders/7", b"orders/8"))


@pytest.fixture
def shop(node: Process) -> Shop:
    return Shop(node)


def test_each_runbook_has_a_test() -> None:
    # test_disasters.py has the runbook that needs a replica set.
    titles = RUNBOOKS.keys() - {"All disks are lost"}
    assert {"test_" + title.lower().replace(" ", "_") for title in titles} <= globals().keys()


def test_bring_back_removed_keys(shop: Shop) -> None:
    with shop.writer():
        shop.shell("nun-db --timeout 600 exec 'snapshot true shop; oplog-clean'")
        shop.shell("nun-db backup night.nun")
        shop.write({"orders/today": 1, "members/eve": True})
        shop.note_moment()
        shop.shell("nun-db rm -d shop 'orders/*' --yes; nun-db rm -d shop members/eve")
        shop.write({"orders/3": "newer"})
        output = shop.follow("Bring back removed keys")
    assert "orders/today" in output
    assert "receipts/" not in output
    assert shop.read("orders/*") == ORDERS | {"orders/today": 1, "orders/3": "newer"}
    assert shop.read("members/*") == {}
    shop.check_books()


def test_return_a_database_to_an_earlier_moment(shop: Shop) -> None:
    with shop.writer(may_fail=True):
        shop.note_moment()
        shop.shell("nun-db set -d shop orders/1 null; nun-db set -d shop orders/x null")
        shop.follow("Return a database to an earlier moment")
    assert shop.read("orders/*") == ORDERS
    shop.check_books()


@pytest.mark.skipif(WEED is None, reason="weed (SeaweedFS) is not installed")
def test_start_from_the_bucket(start: Start, tmp_path_factory: pytest.TempPathFactory) -> None:
    with Seaweed(tmp_path_factory.mktemp("seaweed")) as s3:
        host, port = s3.address
        shop = Shop(start(variables=snapshot_settings(f"http://{host}:{port}", "shop")))
        # Add many keys, so that the snapshot is slow enough to overlap with the writer's
        # transactions.
        shop.write({f"items/{number}": number for number in range(50_000)})
        with shop.writer():
            shop.shell("nun-db --timeout 600 exec 'snapshot true shop'")
        shop.lose_disk()
        assert "other" in shop.follow("Start from the bucket")
        assert shop.read("orders/*") == ORDERS
        shop.check_books()


def test_start_from_a_backup(shop: Shop) -> None:
    with shop.writer():
        shop.shell("nun-db backup night.nun")
    shop.lose_disk()
    shop.follow("Start from a backup")
    assert shop.read("orders/*") == ORDERS
    shop.check_books()


def test_replace_a_damaged_snapshot(shop: Shop) -> None:
    with shop.writer():
        shop.shell("nun-db --timeout 600 exec 'snapshot true shop; oplog-clean'")
        shop.damage_snapshot()
        shop.shell("nun-db oplog verify", status=1)
        shop.follow("Replace a damaged snapshot")
    shop.node.kill()
    shop.node.start()
    assert shop.read("orders/*") == ORDERS
    shop.check_books()


def test_start_without_one_database(shop: Shop) -> None:
    with shop.writer():
        shop.shell("nun-db --timeout 600 exec 'snapshot true shop; oplog-clean'")
        shop.shell("nun-db backup night.nun; nun-db set -d other key 1")
        shop.write({"orders/today": 1})
    shop.node.kill()
    shop.note_moment()
    shop.damage_snapshot()
    shop.follow("Start without one database")
    assert shop.shell("nun-db get -d other key") == "1\n"
    assert shop.read("orders/*") == ORDERS | {"orders/today": 1}
    shop.check_books()


def test_replace_a_token(shop: Shop) -> None:
    with shop.writer(may_fail=True):
        shop.shell("nun-db backup night.nun")
        restore = "nun-db restore --force --db shop night.nun\n"
        (token,) = re.findall(r"(?m)^[0-9a-f]{32}$", shop.shell(RUNBOOKS["Replace a token"]))
        read = f"NUN_USER= NUN_PWD= nun-db get -d shop -t {token} orders/1"
        assert shop.shell(restore + read).endswith('{"total":1}\n')
    with pytest.raises(Unauthorized):
        shop.read("orders/*")


def test_erase_a_value(shop: Shop) -> None:
    Admin(url(shop.node), USER, PASSWORD).set_rules("shop", CUSTOMER_RULES)
    with shop.connect() as db:
        db.upload("customers/7", b"a photo of Ann Example", value={"name": "Ann Example"})
    shop.shell("nun-db --timeout 600 exec 'snapshot true shop'")
    assert shop.holders("Ann Example") == ["", ".part", ".seg"]
    with shop.writer():
        shop.follow("Erase a value")
    assert shop.holders("Ann Example") == []
    shop.node.kill()
    shop.node.start()
    shop.check_books()


@pytest.mark.campaign
def test_erase_removed_values_each_month(shop: Shop) -> None:
    script = RUNBOOKS["Erase removed values each month"].replace("/root/", "")
    script = script.replace("/var/lib/nuntwist", str(shop.node.data))
    for name in ("shop", "other"):
        with shop.connect(name) as db:
            db.set("customers/7", "Ann Example")
    shop.shell(script)
    shop.note_moment()
    shop.shell("nun-db rm -d shop customers/7; nun-db rm -d other customers/7")
    shop.shell("nun-db backup night.nun")
    assert shop.holders("Ann Example") == [".part", ".part"]
    with shop.writer():
        shop.shell(script)
    assert shop.holders("Ann Example") == []

    recover = f"nun-db oplog recover --force --until {EXAMPLE_TIME} --from {{}}.nun before.nun"
    shop.shell(recover.format("night"), status=1)
    shop.write({"orders/late": 1})
    shop.note_moment()
    shop.shell(recover.format("after-erasure") + "; nun-db restore --force --db shop before.nun")
    assert shop.read("orders/late*") == {"orders/late": 1}
    shop.check_books()
    assert list(shop.node.data.glob("replaced-*"))
    shop.shell(script)
    assert not list(shop.node.data.glob("replaced-*"))


def test_free_memory(start: Start) -> None:
    shop = Shop(start(variables={"NUN_MAX_MEMORY": str(16 << 20)}))
    value = "x" * 100_000
    with shop.writer(may_fail=True):
        with pytest.raises(NuntwistError, match="NUN_MAX_MEMORY"):
            shop.write({f"events/{number}": value for number in range(200)})
        assert "events/" in shop.follow("Free memory")
        shop.write({"events/new": value})
    shop.check_books()


FUNCTIONS = """
import os
from nuntwist.app import App
from nuntwist.app.jobs import outcomes

outcomes.MAX_INTERRUPTIONS = 1
app = App()

@app.transaction
def upload(context, picture: str, after: int = 0) -> str:
    return context.schedule(make_thumbnail, {"picture": picture}, after=after)

@app.job
def make_thumbnail(db, picture: str) -> None:
    if db.get("is_broken"):
        os._exit(1)
    db.set(f"thumbnails/{picture}", True)
"""


@pytest.fixture
def shop_with_jobs(start: Start, tmp_path: Path) -> Shop:
    folder = tmp_path / "app"
    (folder / "public").mkdir(parents=True)
    (folder / "rules.toml").write_text("")
    (folder / "functions.py").write_text(FUNCTIONS)
    return Shop(start(variables={"NUN_APP": str(folder), "NUN_APP_DB": "shop"}))


def test_release_held_jobs(shop_with_jobs: Shop) -> None:
    shop = shop_with_jobs
    with shop.connect() as db:
        job_id = db.call("upload", {"picture": "cat", "after": 3_600})
    shop.shell("nun-db backup night.nun")
    shop.lose_disk()
    assert "held 1 job of shop" in shop.follow("Start from a backup")
    assert job_id in shop.follow("Release held jobs")
    assert job_id in shop.shell("nun-db jobs list -d shop --state scheduled")


def test_stop_a_job_that_crashes(shop_with_jobs: Shop) -> None:
    shop = shop_with_jobs
    shop.write({"is_broken": True})
    with shop.connect() as db:
        job_id = db.call("upload", {"picture": "cat", "after": 0})
    wait_until(lambda: f"make_thumbnail ({job_id}) has failed" in shop.node.log, "the failure")
    shop.write({"is_broken": False})
    assert job_id in shop.follow("Stop a job that crashes")
    wait_until(lambda: shop.read("thumbnails/*"), "the retry")
