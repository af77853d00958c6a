"""The fixtures ``nuntwist_db`` and ``nuntwist_app``, mostly run in a separate pytest process."""

import re
import socket
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import psutil
import pytest

from nuntwist.client import Forbidden, Invalid, NotFound, connect
from nuntwist.client.testing import TemporaryNode
from tests.support.memory_nodes.rules import QA
from tests.support.processes.command_line import is_refused, nun_db
from tests.support.processes.harness import LIMIT, wait_until
from tests.support.processes.programs import PYTEST, environment, python
from tests.support.processes.workers import state_of

USING = """
import sys
import autobahn.asyncio
import pytest

@pytest.mark.parametrize("number", range(4))
def test_it(nuntwist_db, number):
    assert nuntwist_db.query("*") == {}
    nuntwist_db.set("key", number)
    ours = {name.split(".")[1] for name in sys.modules if name.startswith("nuntwist.")}
    assert ours == {"base", "client", "local_password", "pytest_plugin"}
    shared = {name.split(".")[2] for name in sys.modules if "nuntwist.base." in name}
    assert shared == {"addresses", "text", "tls", "version"}
    assert "twisted" not in sys.modules
    with open("urls", "a") as urls:
        print(nuntwist_db.url, file=urls)
"""
NOT_USING = """
import sys

def test_it():
    ours = {name for name in sys.modules if name.startswith(("nuntwist", "msgspec", "twisted"))}
    assert ours == {"nuntwist", "nuntwist.base", "nuntwist.base.version", "nuntwist.pytest_plugin"}
"""
WAITING = """
import sys

def test_it(nuntwist_db):
    print(nuntwist_db.url, flush=True)
    sys.stdin.read()
"""
FUNCTIONS = """
import logging, os, time
from nuntwist.app import App

app = App()
KEY = os.environ["SHOP_KEY"]

@app.transaction
def crash(context, mark: str) -> None:
    print("printed", mark)
    logging.info("logged %s", mark)
    1 / 0

@app.transaction
def start(context, job: str) -> None:
    context.schedule({"first": first, "broken": broken, "slow": slow}[job], {})

@app.job
def first(db) -> None:
    db.call("start", {"job": "broken"})

@app.job
def broken(db) -> None:
    db.set("key", KEY)
    raise ValueError("no " + "stamp")

@app.job
def slow(db) -> None:
    time.sleep(600)

@app.job(cron="0 0 29 2 *")
def rare(db) -> None:
    db.increment("runs")

@app.job(every=3600)
def sync(db) -> None:
    db.increment("syncs")
"""
WITH_JOBS = """
import pytest
from nuntwist.client import NotFound, Timeout
from nuntwist.client.testing import JobFailed

@pytest.mark.parametrize("mark", ["one", "two"])
def test_crash(nuntwist_app, mark):
    nuntwist_app.call("crash", {"mark": mark})

def test_repeating(nuntwist_app):
    nuntwist_app.run_jobs()
    assert nuntwist_app.get("syncs") is None
    nuntwist_app.run_job_now("sync")
    assert nuntwist_app.get("syncs") == 1
    nuntwist_app.run_job_now("rare")
    nuntwist_app.run_job_now("rare")
    assert nuntwist_app.get("runs") == 2
    with pytest.raises(NotFound):
        nuntwist_app.run_job_now("first")
    nuntwist_app.call("start", {"job": "slow"})
    with pytest.raises(Timeout, match="slow"):
        nuntwist_app.run_jobs(timeout=0.1)

@pytest.mark.parametrize("nuntwist_app_env", [{}, {"SHOP_KEY": "fake"}])
def test_failing(nuntwist_app, nuntwist_app_env):
    nuntwist_app.call("start", {"job": "first"})
    with pytest.raises(JobFailed, match="broken has failed: ValueError: no stamp"):
        nuntwist_app.run_jobs()
    assert nuntwist_app.get("key") == nuntwist_app_env.get("SHOP_KEY", "real")
    with pytest.raises(JobFailed):
        nuntwist_app.run_job_now("broken")
"""


def connection_to(url: str) -> socket.socket:
    return socket.create_connection(("127.0.0.1", urlsplit(url).port or 0), LIMIT)


def test_each_worker_has_a_node_and_each_test_an_empty_database(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(USING)
    workers = "-p", "xdist.plugin", "-n", "2"
    output = python(tmp_path, *PYTEST, *workers, NUN_DURABILITY="nonsense", NUN_UNKNOWN="1")
    assert "4 passed" in output
    urls = set((tmp_path / "urls").read_text().split())
    assert len(urls) == 2
    for url in urls:
        with pytest.raises(ConnectionRefusedError):
            connection_to(url)


def test_a_run_without_the_fixture_loads_no_client(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(NOT_USING)
    assert "1 passed" in python(tmp_path, *PYTEST)


def test_the_log_of_a_node_that_does_not_start_is_shown(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text("def test_it(nuntwist_db): pass")
    (tmp_path / "twisted.py").write_text("raise SystemExit('Twisted is ' + 'broken')")
    output = python(tmp_path, *PYTEST, status=1, PYTHONPATH=str(tmp_path))
    assert "did not start. This is its log:\nTwisted is broken" in output


def test_tests_run_jobs_and_show_their_own_part_of_the_log(tmp_path: Path) -> None:
    (tmp_path / "rules.toml").touch()
    (tmp_path / ".env").write_text("SHOP_KEY=real")
    (tmp_path / "functions.py").write_text(FUNCTIONS)
    (tmp_path / "test_it.py").write_text(WITH_JOBS)
    output = python(tmp_path, *PYTEST, status=1)
    assert "2 failed, 3 passed" in output
    _, *reports = output.split("Captured log of the nuntwist node")
    for mark, report in zip(["one", "two"], reports, strict=True):
        assert f"stdout: printed {mark}" in report
        assert f"info  root: logged {mark}" in report
        assert "1 / 0" in report
        assert "nuntwist.audit" not in report
    assert "printed one" not in reports[1]


def test_a_failed_test_shows_the_field_that_is_hidden_from_its_visitor(tmp_path: Path) -> None:
    (tmp_path / "rules.toml").write_text(
        'functions.save.call = "anyone"\n'
        'keys.post.schema = { type = "object", additionalProperties = { type = "string" } }\n'
    )
    (tmp_path / "functions.py").write_text(
        "from nuntwist.app import App\n"
        "app = App()\n"
        "@app.transaction\n"
        "def save(context, field: str): context.set('post', {field: 1})\n"
    )
    (tmp_path / "test_it.py").write_text(
        "def test_a(nuntwist_app): nuntwist_app.visitor('ann').call('save', {'field': 'a'})\n"
        "def test_b(nuntwist_app): nuntwist_app.visitor('ann').call('save', {'field': 'b'})\n"
    )
    output = python(tmp_path, *PYTEST, status=1)
    for field in ("a", "b"):
        assert output.count(f'at /{field}: it is not of type "string"') == 1


def test_a_crash_of_the_node_does_not_fail_the_later_tests(tmp_path: Path) -> None:
    (tmp_path / "rules.toml").touch()
    (tmp_path / "functions.py").write_text(
        "import os\n"
        "from nuntwist.app import App\n"
        "app = App()\n"
        "@app.transaction\n"
        "def crash(context): os._exit(1)\n"
        "@app.job(cron='0 0 29 2 *')\n"
        "def exits(db): os._exit(1)\n"
    )
    (tmp_path / "test_it.py").write_text(
        "def test_crash(nuntwist_app): nuntwist_app.call('crash', timeout=0.5)\n"
        "def test_later(nuntwist_app): nuntwist_app.set('key', 1)\n"
        "def test_job(nuntwist_app): nuntwist_app.run_job_now('exits')\n"
    )
    output = python(tmp_path, *PYTEST, status=1)
    assert "2 failed, 1 passed" in output
    assert "exits has failed: its run was interrupted" in output


def test_the_node_ends_when_pytest_is_killed(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(WAITING)
    with subprocess.Popen(
        [sys.executable, *PYTEST, "-s"],
        cwd=tmp_path,
        env=environment(),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as child:
        assert child.stdout is not None
        url = child.stdout.readline().strip()
        assert url.startswith("http://"), url + child.communicate()[0]
        # The process is observed instead of its port, which another test may take at once.
        (node,) = psutil.Process(child.pid).children()
        child.kill()
    wait_until(lambda: state_of(node.pid) == psutil.STATUS_ZOMBIE, "the end of the node")


def test_a_database_is_dropped_after_its_test_or_by_it(tmp_path: Path) -> None:
    node = TemporaryNode(tmp_path)
    try:
        with node.database() as first:
            assert list(first.admin.databases()) == [first.name]
        with pytest.raises(NotFound):
            first.admin.users(first.name)
        with node.database() as second:
            second.admin.drop_database(second.name)
    finally:
        node.stop()


def test_a_node_reports_its_port_only_to_the_fixture(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = tmp_path / "app"
    (app / "public").mkdir(parents=True)
    (app / "rules.toml").touch()
    (app / "functions.py").write_text(
        "import sys\n"
        "from nuntwist.app import App\n"
        "app = App()\n"
        "print('listening for HTTP on 127.0.0.1:1\\nthe application is ready', file=sys.stderr)\n"
    )
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        # A relative path stays below the length limit of socket paths.
        monkeypatch.chdir(tmp_path)
        systemd.bind("notify")
        systemd.setblocking(False)
        monkeypatch.setenv("NOTIFY_SOCKET", "notify")
        node = TemporaryNode(tmp_path, app=app)
        try:
            with node.database() as database:
                assert database.get("key") is None
        finally:
            node.stop()
        with pytest.raises(BlockingIOError):
            systemd.recv(100)


def test_a_visitor_passes_claims_and_the_command_line_shows_the_data_of_a_refusal(
    tmp_path: Path,
) -> None:
    folder = tmp_path / "app"
    (folder / "public").mkdir(parents=True)
    (folder / "rules.toml").write_text(
        '[auth]\nclaims = ["email"]\n[functions.who]\ncall = "anyone"'
    )
    (folder / "functions.py").write_text(
        "from nuntwist.app import App, Refused, Response\n"
        "app = App()\n"
        "@app.route('/me')\n"
        "def me(db, request): return Response(request.user)\n"
        "@app.transaction\n"
        "def who(context):\n"
        "    raise Refused('No.', data={'claims': context.claims})\n"
    )
    node = TemporaryNode(tmp_path, app=folder)
    try:
        with node.database("app") as db:
            db.set_rules(folder / "rules.toml")
            with pytest.raises(Invalid) as raised:
                db.visitor("ann", claims={"email": "a@example.com", "age": 3}).call("who")
            assert raised.value.data["claims"] == {"email": "a@example.com"}
            headers = {"Authorization": f"Bearer {db.visitor_token('ann')}"}
            response = httpx.get(f"{db.url}/me", headers=headers, timeout=LIMIT, trust_env=False)
            assert response.text == "signed:ann"
            with pytest.raises(Invalid, match="has no claims"):
                db.visitor(claims={"email": "a@example.com"})
            with pytest.raises(Invalid, match='sets the claim "sub"'):
                db.visitor("ann", claims={"sub": "ben"})
            refused = nun_db("--host", db.url, "call", "-d", "app", "-t", db.token, "who")
            is_refused(refused, 'Data: {"claims":{}}')
    finally:
        node.stop()


def test_the_fixture_creates_visitors_with_roles_for_testing_rules(tmp_path: Path) -> None:
    node, file = TemporaryNode(tmp_path), tmp_path / "rules.toml"
    try:
        file.write_text(QA, "utf-8-sig")
        with node.database() as db:
            db.set_rules(file)
            guest, ann = db.visitor(), db.visitor("ann")
            moderator = db.visitor("mo", roles=["moderator"])
            assert (ann.user, ann.roles, moderator.roles) == ("signed:ann", (), ("moderator",))
            key = guest.add("questions/", {"text": "Why?"})
            with pytest.raises(Forbidden):
                ann.remove(key)
            moderator.remove(key)
            with connect(db.url, db.name, token=guest.anonymous_token) as again:
                assert again.user == guest.user != db.visitor().user
        assert {guest.status, ann.status, moderator.status} == {"closed"}
    finally:
        node.stop()


@pytest.mark.parametrize(
    ("env_file", "env", "expected"),
    [
        ("", {}, "os"),
        ("NUN_DURABILITY=disk", {}, "os"),
        ("", {"NUN_DURABILITY": "disk"}, "disk"),
    ],
)
def test_a_test_node_waits_for_the_disk_only_if_the_test_asks_for_it(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    env_file: str,
    env: dict[str, str],
    expected: str,
) -> None:
    monkeypatch.setenv("NUN_DURABILITY", "interval")
    app = tmp_path / "app"
    (app / "public").mkdir(parents=True)
    (app / "rules.toml").touch()
    (app / ".env").write_text(env_file)
    others = set(psutil.Process().children())
    node = TemporaryNode(tmp_path, app, env)
    try:
        (child,) = set(psutil.Process().children()) - others
        assert child.environ()["NUN_DURABILITY"] == expected
    finally:
        node.stop()


def test_a_test_node_hashes_and_seals_its_secrets_cheaply(tmp_path: Path) -> None:
    node = TemporaryNode(tmp_path)
    try:
        with node.database() as database:
            database.set_rules("")
            database.visitor("ann")
            log = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    finally:
        node.stop()
    costs = set(re.findall(rb"\$([\w-]+)\$ln=(\d+),", log))
    assert [cost for _, cost in costs] == [b"1", b"1"]
