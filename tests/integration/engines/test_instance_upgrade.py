"""Busy instances of the previous release are replaced one by one, and nothing is lost. They can
also go back to that release.

They hold 100,000 keys, and serve jobs, over 200 clients of their release, and a signed-in page.
"""

import itertools
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from subprocess import PIPE
from typing import Any

import pytest

from nuntwist.client import connect
from tests.support.browsers import browser
from tests.support.browsers.domain import Mail, served
from tests.support.lab.ledger import check_ledger
from tests.support.lab.pages import ACTIVITIES, LabPage, write_application
from tests.support.processes.harness import LIMIT, ROOT, no_trace_of_trouble
from tests.support.processes.instances import Served, nun_db
from tests.support.processes.ports import free_ports
from tests.support.servers.load_balancer import load_balancer
from tests.support.servers.postgresql import Postgres
from tests.support.servers.s3 import BUCKET, KEY_ID, SECRET, WEED, Seaweed
from tests.support.upgrades.release import CROWD, rolling_changes
from tests.support.upgrades.release import previous_release as previous_release  # a fixture
from tests.support.upgrades.workload import FUNCTIONS, Workload

pytestmark = [
    *browser.pytestmark,
    pytest.mark.skipif(WEED is None, reason="needs SeaweedFS"),
    pytest.mark.campaign,
]
HOSTS = ["127.0.94.2", "127.0.94.3", "127.0.94.4"]
KEYS = 100_000


def start_services(stack: ExitStack, directory: Path) -> dict[str, str]:
    """Start PostgreSQL, S3 and a mail server, and return the settings of an instance."""
    postgres = stack.enter_context(Postgres())
    s3 = stack.enter_context(Seaweed(directory / "s3"))
    mail = stack.enter_context(served(Mail))
    return {
        "NUN_USER": "admin",
        "NUN_PWD": "a-long-password",
        "NUN_CLUSTER_SECRET": "the-secret-of-the-instances",
        "NUN_OPLOG": postgres.url,
        "NUN_FILES": f"s3://{BUCKET}/files",
        "NUN_S3_API_URL": f"http://127.0.0.1:{s3.address[1]}",
        "NUN_S3_KEY_ID": KEY_ID,
        "NUN_S3_SECRET_KEY": SECRET,
        "NUN_TRUSTED_PROXIES": "127.0.0.0/8",
        "ACCOUNTS_MAIL": f"smtp://{mail}",
    }


def fill(primary: Served) -> None:
    """Prepare the databases of the workload and of the crowd, and store the keys."""
    primary.admin.create_database("board", "board-token")
    with connect(primary.url, "app", user="admin", token="a-long-password", timeout=LIMIT) as db:
        db.command("set-token keep tok")
        db.set_many({f"archive/{number}": number for number in range(KEYS)})


@contextmanager
def running_crowd(release: Path, urls: list[str]) -> Iterator[Callable[[], None]]:
    """Yield a function that waits for a write of each client. At the end, they check their sums."""
    command = ["node", release / CROWD, *urls]
    crowd: Any = subprocess.Popen(command, stdin=PIPE, stdout=PIPE, bufsize=0)

    def wait_for_writes() -> None:
        crowd.stdin.write(b"written\n")
        assert crowd.stdout.readline() == b"written\n"

    with crowd:
        try:
            wait_for_writes()
            yield wait_for_writes
            crowd.communicate(timeout=2 * LIMIT)
            assert crowd.returncode == 0
        finally:
            crowd.kill()


@rolling_changes
def test_a_change_of_the_release_of_busy_instances_loses_nothing_and_signs_nobody_out(
    tmp_path: Path,
    previous_release: Path,
    primary_turn: int,
    is_downgrade: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    before, after = (ROOT, previous_release) if is_downgrade else (previous_release, ROOT)
    https_port, app_port = free_ports(2)
    origin = f"https://localhost:{https_port}"
    app = write_application(tmp_path / "app")
    functions = app / "functions.py"
    functions.write_text(functions.read_text() + FUNCTIONS)
    directories = (tmp_path / f"data{number}" for number in itertools.count())
    # In the checkout, "python -m" would prefer its package to that of PYTHONPATH.
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        settings = start_services(stack, tmp_path) | {"ACCOUNTS_ORIGIN": origin}
        # Only new accounts need this setting, so an installation of the previous release lacks it.
        if is_downgrade:
            settings["ACCOUNTS_SIGN_UP"] = "open"

        def start(host: str, release: Path) -> Served:
            variables = settings | {"PYTHONPATH": str(release)}
            instance = Served(app, next(directories), host, app_port, **variables)
            return stack.enter_context(instance)

        old_instances = [start(host, before) for host in HOSTS]
        urls = [instance.ready().url for instance in old_instances]
        (primary,) = filter(Served.is_primary, old_instances)
        assert str(before) in primary.accounts_server().environ()["PYTHONPATH"]
        fill(primary)
        stack.enter_context(load_balancer(tmp_path, https_port, lambda: HOSTS, app_port))
        page = LabPage(stack.enter_context(browser.chromium()), origin)
        page.sign_in("ann@example.com")
        page.start()
        workload = Workload(stack, before, urls, primary.admin)

        old_instances.remove(primary)
        status, output = nun_db("apply", app, NUN_URL=old_instances[0].url, **settings)
        assert status == 0, output
        old_instances.insert(primary_turn, primary)
        new_instances = []
        with running_crowd(before, urls) as wait_for_crowd:
            for instance in old_instances:
                stopped_at = time.time()
                instance.stop()
                new_instances.append(start(instance.host, after).ready())
                workload.wait_for_writes()
                wait_for_crowd()
                for activity in ACTIVITIES:
                    page.seconds_until_resumed(activity, stopped_at)

        acknowledged = page.stop()
        workload.finish(after)
        for instance in new_instances:
            with connect(instance.url, "app", token="tok", timeout=LIMIT) as db:
                check_ledger(acknowledged, db.query("ledger/*"))
                assert db.count("archive/*") == KEYS
        for instance in old_instances + new_instances:
            no_trace_of_trouble(instance.log)
        page.load()
        assert page.tab.evaluate("lab.db.user") == page.user
