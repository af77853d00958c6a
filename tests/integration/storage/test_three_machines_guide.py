"""Follows docs/operations/three-machines.md with its own commands and settings.

A folder stands in for each machine, and the test does the work of systemd and the load balancer.
"""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest

from nuntwist.client import Database, connect
from tests.support.browsers.domain import Mail, served
from tests.support.documents import ROOT, block, blocks
from tests.support.processes.harness import LIMIT, clean_environment, wait_until
from tests.support.processes.ports import free_ports
from tests.support.processes.visitor import ORIGIN, Visitor
from tests.support.servers.s3 import BUCKET, KEY_ID, SECRET, Seaweed, objects_under

pytestmark = pytest.mark.skipif(not shutil.which("rsync"), reason="rsync is not installed")

GUIDE = ROOT / "docs/operations/three-machines.md"
INSTALL = block(GUIDE, "sh", "Install the release on each machine")
NODE_SETTINGS = block(GUIDE, "ini", "Start the nodes")
STATUS = block(GUIDE, "sh", "Start the nodes")
BACKUP = block(GUIDE, "sh", "Back up the container")
RESTORE = block(GUIDE, "sh", "Restore the keys and files")
ACCOUNTS_SETTINGS = block(GUIDE, "ini", "Start the accounts server")
START_ACCOUNTS = block(GUIDE, "sh", "Start the accounts server")
RELEASE_JOBS = block(GUIDE, "sh", "Release the jobs")
APPLY = block(GUIDE, "sh", "Store the rules")
RESTART = block(GUIDE, "sh", "Restart the nodes with the new functions")
COPY_ASSETS, COPY_PAGES = blocks(GUIDE, "sh", "Publish the pages")
RULES = """
[auth.accounts]

[keys.photo]
read = "signed-in"
write = "signed-in"
rate = "30/minute"
max_bytes = 500
file = { max_bytes = "1MiB", types = ["text/plain"] }

[keys.release]
read = "signed-in"
schema = { type = "integer", maximum = RELEASE }

[functions.stamp]
call = "signed-in"
rate = "600/minute"
max_bytes = 100
"""
FUNCTIONS = """
import os, time
from nuntwist.app import App

app = App()

@app.transaction
def stamp(context, with_job: bool = False) -> int:
    context.set("release", RELEASE)
    if with_job:
        context.schedule(finish_after_move)
    return RELEASE

@app.job(timeout=600)
def finish_after_move(db):
    if "NUN_REPLICATE_ADDR" not in os.environ:
        time.sleep(600)
    db.set("release", 0)
"""


class Machine:
    """The files, the settings and the services of one machine.

    :param examples: maps the guide's addresses and names to those of the test.
    """

    def __init__(self, root: Path, address: str, examples: dict[str, str]) -> None:
        self.root = root
        self.address = address
        self.examples = examples
        self.url = self.localize(f"http://{address}:3013")
        self.settings = {
            "NUN_USER": "admin",
            "NUN_PWD": "a-long-password",
            "NUN_DBS_DIR": str(root / "data"),
            "ACCOUNTS_ORIGIN": ORIGIN,
            "ACCOUNTS_SIGN_UP": "open",
            "ACCOUNTS_MAIL": "smtp://mail.test",
        }
        self.services: dict[str, subprocess.Popen[bytes]] = {}
        for folder in ("etc/systemd/system", "var/lib", "opt/nuntwist/lib/python3/site-packages"):
            (root / folder).mkdir(parents=True)
        (root / "opt/nuntwist/lib/python3/site-packages/nuntwist").symlink_to(ROOT / "nuntwist")
        for release in "12":
            app = root / f"srv/app/v{release}"
            (app / "public").mkdir(parents=True)
            (app / "rules.toml").write_text(RULES.replace("RELEASE", release))
            (app / "functions.py").write_text(FUNCTIONS.replace("RELEASE", release))
            (app / "public/index.html").write_text(f"page {release}")
            (app / f"public/{release}.js").touch()

    def localize(self, text: str) -> str:
        for example, actual in self.examples.items():
            text = text.replace(example, actual)
        return re.sub(r"(?<=[ =])(?=/(srv|data|root|var|opt|etc)/)", str(self.root), text)

    def configure(self, settings: str) -> None:
        """Add settings, of which the first two have this machine's own address."""
        text = self.localize(settings.replace("10.0.0.1", self.address, 2))
        self.settings.update(line.split("=", 1) for line in text.splitlines())

    def run(self, script: str) -> str:
        """Run a block of the guide, and then start the services that it has asked for."""
        prelude = f'nun-db() {{ "{sys.executable}" -m nuntwist.cli "$@"; }}\n'
        prelude += 'systemctl() { echo systemctl "$@"; }\n'
        result = subprocess.run(
            ["bash", "-ec", prelude + self.localize(script)],
            cwd=self.root,
            env=clean_environment(**self.settings, NUN_URL=self.url),
            capture_output=True,
            text=True,
            timeout=LIMIT,
        )
        assert result.returncode == 0, result.stdout + result.stderr
        if "systemctl restart nuntwist\n" in result.stdout:
            self.restart("start")
            self.wait_for("/readyz")
        if "systemctl start accounts\n" in result.stdout:
            self.restart("accounts", ACCOUNTS_DATA=str(self.root / "var/lib/accounts"))
        return result.stdout

    def restart(self, command: str, *arguments: str, **variables: str) -> None:
        self.stop(command)
        self.services[command] = subprocess.Popen(
            [sys.executable, "-m", "nuntwist.cli", command, *arguments],
            cwd=self.root,
            env=clean_environment(**self.settings | variables),
        )

    def stop(self, command: str) -> None:
        if service := self.services.pop(command, None):
            service.terminate()
            service.wait(LIMIT)

    def shut_down(self) -> None:
        for command in tuple(self.services):
            self.stop(command)

    def get(self, path: str) -> httpx.Response:
        return httpx.get(self.url + path, trust_env=False, verify=False, timeout=LIMIT)

    def wait_for(self, path: str) -> None:
        def responds() -> bool:
            try:
                return self.get(path).is_success
            except httpx.TransportError:
                return False

        wait_until(responds, f"{path} of {self.address}")


@pytest.fixture
def machines(tmp_path: Path, s3: Seaweed) -> Iterator[list[Machine]]:
    """The three machines, and the container."""
    addresses = [f"10.0.0.{number}" for number in (1, 2, 3, 4)]
    listeners = [f"{address}:{port}" for address in addresses for port in (3013, 3014, 3020)]
    local_listeners = [f"127.0.0.1:{port}" for port in free_ports(len(listeners))]
    examples = dict(zip(listeners, local_listeners, strict=True))
    examples |= {
        "10.0.0.9": "127.0.0.1",
        "my-bucket": f"{BUCKET}/three-machines",
        "https://s3.example.com": f"http://127.0.0.1:{s3.address[1]}",
        "my-key-id": KEY_ID,
        "my-secret-key": SECRET,
    }
    machines = [Machine(tmp_path / address, address, examples) for address in addresses]
    with ExitStack() as cleanup:
        for machine in machines:
            cleanup.callback(machine.shut_down)
        yield machines


def database(visitor: Visitor, *nodes: Machine) -> Database:
    return connect([node.url for node in nodes], "app", token=visitor.token, timeout=LIMIT)


def use_container(container: Machine) -> Visitor:
    """Return a user who has an account, a file and an unfinished job in ``nun-db serve``."""
    port = container.url.rpartition(":")[2]
    ann = Visitor(int(port))
    with served(Mail) as mail:
        container.restart(
            "serve", "--bind=127.0.0.1", "srv/app/v1", PORT=port, ACCOUNTS_MAIL=f"smtp://{mail}"
        )
        container.wait_for("/readyz")
        container.wait_for("/accounts/keys")
        ann.sign_in()
    ann.photo(upload="sunrise")
    with database(ann, container) as db:
        db.call("stamp", {"with_job": True})
    return ann


def check_account_and_file(ann: Visitor, nodes: list[Machine]) -> None:
    for node in nodes:
        node.wait_for("/accounts/keys")
        ann.url = node.url
        assert ann.photo() == "sunrise"


def move(ann: Visitor, container: Machine, nodes: list[Machine]) -> None:
    first = nodes[0]
    # The first machine starts last, so that the guide's commands run on a secondary.
    for group in (nodes[1:], [first]):
        for node in group:
            node.run(INSTALL)
            node.configure(NODE_SETTINGS)
            node.restart("start")
        for node in group:
            node.wait_for("/readyz")
    wait_until(lambda: first.run(STATUS).count("secondary") == 2, "two secondaries")
    container.run(BACKUP)
    shutil.copytree(container.root / "data/backup", first.root / "root/backup")
    container.shut_down()
    first.run(RESTORE)
    first.configure(ACCOUNTS_SETTINGS)
    first.run(START_ACCOUNTS)
    check_account_and_file(ann, nodes)
    with database(ann, first) as db:
        assert db.get("release") == 1
        first.run(RELEASE_JOBS)
        wait_until(lambda: db.get("release") == 0, "the job")


def deploy(ann: Visitor, nodes: list[Machine]) -> None:
    nodes[0].run(APPLY)
    with database(ann, *nodes) as db:
        for node in nodes:
            assert db.call("stamp") in (1, 2)
            node.run(RESTART)
        assert db.call("stamp") == 2
    for script, page in ((COPY_ASSETS, "page 1"), (COPY_PAGES, "page 2")):
        for node in nodes:
            node.run(script)
            assert node.get("/").text == page
            assert node.get("/1.js").is_success
            assert node.get("/2.js").is_success


def lose_first_machine(ann: Visitor, nodes: list[Machine]) -> None:
    first, second, third = nodes
    check_account_and_file(ann, nodes)
    for service in first.services.values():
        service.kill()
    with database(ann, second, third) as db:
        assert db.call("stamp") == 2
    third.wait_for("/readyz")
    assert ann.send("POST", "/accounts/token").status_code == 502
    assert ann.send("GET", "/accounts/login/").status_code == 502

    shutil.copytree(first.root / "root/backup", second.root / "root/backup")
    second.configure(ACCOUNTS_SETTINGS)
    second.run(START_ACCOUNTS)
    for node in (second, third):
        node.settings["NUN_ACCOUNTS_URL"] = f"http://{second.settings['ACCOUNTS_ADDRESS']}"
        node.run("systemctl restart nuntwist")
    check_account_and_file(ann, [second, third])


def test_an_application_moves_deploys_and_recovers_its_accounts(
    machines: list[Machine], s3: Seaweed
) -> None:
    *nodes, container = machines
    ann = use_container(container)
    with database(ann, container) as db:
        user = db.user
    assert user
    move(ann, container, nodes)
    assert b"sunrise" in objects_under(s3.client, "three-machines").values()
    deploy(ann, nodes)
    lose_first_machine(ann, nodes)
    with database(ann, nodes[-1]) as db:
        assert db.user == user
