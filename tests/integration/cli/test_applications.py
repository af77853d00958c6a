"""``init``, ``dev``, ``apply`` and ``--app``. test_install.py tests them with a browser."""

import re
import signal
import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import httpx
import psutil
import pytest

from nuntwist import client
from nuntwist.cli.app.dev import _DevServer
from nuntwist.cli.app.processes import PageServer
from nuntwist.client.testing import TemporaryNode
from tests.support.documents import ROOT, block, blocks
from tests.support.npm import link_packages
from tests.support.processes.command_line import fetch, is_refused, nun_db, url
from tests.support.processes.dev import Dev
from tests.support.processes.harness import PASSWORD, USER, Process, local_password, wait_until
from tests.support.processes.ports import free_ports
from tests.support.processes.terminals import ACTIVATE, run, running

GUIDE = Path(__file__).parents[3] / "docs/guide/testing.md"
READS_A_KEY = """
import os
import logging
KEY = os.environ["SHOP_KEY"]
logging.getLogger("nuntwist_shop").info("loaded")

@app.transaction
def key(context) -> str:
    return KEY
"""
ROUTE = """
from nuntwist.app import App, Response
app = App()

@app.route("/first/{number}")
def echo(db, request, number: int):
    return Response(request.url)
"""
ACCOUNT_RULES = """
[auth]
claims = ["email"]
[auth.accounts]
[keys.address]
write = "signed-in"
require = "new == claims.email"
"""
ACCOUNT_TESTS = """
import pytest
from nuntwist.client import Forbidden, Invalid

def test_accounts(nuntwist_app):
    ann = nuntwist_app.visitor(email="Ann@example.com")
    ann.set("address", "ann@example.com")
    assert ann.user == nuntwist_app.visitor(email="ann@example.com").user
    guest = nuntwist_app.visitor()
    assert guest.user.startswith("account:")
    assert guest.user != nuntwist_app.visitor().user
    for other in (guest, nuntwist_app.visitor(email="ben@example.com")):
        with pytest.raises(Forbidden):
            other.set("address", "ann@example.com")

def test_without_accounts(nuntwist_db):
    with pytest.raises(Invalid, match="auth.accounts"):
        nuntwist_db.visitor(email="ann@example.com")
"""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    assert nun_db("init", str(tmp_path / "notes")).returncode == 0
    return tmp_path / "notes"


@pytest.mark.smoke
def test_init_and_dev_run_an_application_as_the_readme_shows(
    tmp_path: Path, free_port: int
) -> None:
    commands = block(ROOT / "README.md", "sh", "Build an application")
    init, dev = commands.splitlines()
    address = f"http://127.0.0.1:{free_port}"
    (tmp_path / ".venv").symlink_to(sys.prefix)
    run(tmp_path, init)
    with (
        running(tmp_path, f"{ACTIVATE}exec {dev} --port={free_port}", "Page:"),
        client.connect(address, "app") as author,
        client.connect(address, "app") as reader,
    ):
        assert "My application" in httpx.get(address, trust_env=False).text
        author.set("notes/first", {"text": "Hello"})
        assert reader.get("notes/first")["text"] == "Hello"
        assert author.call("roll", {"sides": 2}) in (1, 2)


def test_init_writes_nothing_if_a_file_exists(tmp_path: Path) -> None:
    (tmp_path / "rules.toml").write_text("mine")
    is_refused(nun_db("init", str(tmp_path)), "has rules.toml")
    assert [file.read_text() for file in tmp_path.iterdir()] == ["mine"]


def test_apply_explains_a_host_that_is_not_a_url(folder: Path) -> None:
    is_refused(nun_db("--host", "127.0.0.1:3013", "apply", str(folder)), "127.0.0.1:3013")


def test_the_tests_of_the_template_and_the_guide_pass(folder: Path) -> None:
    example = block(GUIDE, "python", "Test a rule")
    functions = block(GUIDE, "python", "Replace external services")
    of_jobs = block(GUIDE, "python", "Test a job")
    (folder / "test_guide.py").write_text(example)
    (folder / "mail").mkdir()
    (folder / "mail/rules.toml").touch()
    (folder / "mail/.env").write_text("SMTP_HOST=127.0.0.1:1")
    (folder / "mail/functions.py").write_text(functions)
    (folder / "mail/test_mail.py").write_text(of_jobs)
    command = [sys.executable, "-m", "pytest", "-p", "no:schemathesis"]
    tested = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    assert "3 passed" in tested.stdout, tested.stdout


def test_apply_stores_the_rules_and_a_node_with_different_rules_only_warns(
    folder: Path, tmp_path: Path
) -> None:
    rules = (folder / "rules.toml").read_text()
    for directory in (folder, folder / "public"):
        (directory / ".env").write_text("KEY=hunter2")
    with Process(tmp_path, f"--app={folder}", "--db=other") as node:
        assert "hunter2" not in fetch(node, "/.env")[1] + fetch(node, "/../.env")[1]
        assert "My application" in fetch(node, "/")[1]
        assert "App()" not in fetch(node, "/functions.py")[1]
        apply = ["-h", url(node), "-u", USER, "-p", PASSWORD, "apply", str(folder), "--db=other"]
        assert "Created the database other" in nun_db(*apply).stdout
        assert nun_db(*apply).stdout == "The rules of other are up to date.\n"
        with client.connect(url(node), "other") as visitor:
            assert visitor.call("roll", {"sides": 2}) in (1, 2)
        node.stop()
        assert "does not have the rules" not in node.start().log
        node.stop()
        (folder / "rules.toml").write_text(rules.replace("280", "5"))
        assert "does not have the rules" in node.start().log
        assert client.Admin(url(node), USER, PASSWORD).get_rules("other") == rules


def test_dev_serves_routes_through_vite_and_tunnels_and_stops_its_children(folder: Path) -> None:
    # The packages are in the root of a workspace.
    link_packages(folder.parent)
    (folder / "vite.config.mjs").write_text("export default {}")
    (folder / "index.html").write_text("<p>")
    (folder / "functions.py").write_text(ROUTE)
    with (
        Dev(folder, options=["--allow-host=t.example"]) as dev,
        httpx.Client(trust_env=False) as http,
    ):
        dev.wait_for(r"Local.*\n")
        vite = re.findall(r"Local: +(\S+)/", re.sub(r"\x1b\[\d+m", "", dev.printed()))[0]
        assert http.get(f"{vite}/first/1?a").text == f"{vite}/first/1?a"
        assert http.get(f"{vite}/v1/db/app/keys/die").json()["kind"] == "not_found"
        assert "@vite/client" in http.get(f"{vite}/second/1").text
        dev.edit("functions.py", "first", "second", prints="Reloaded")
        wait_until(lambda: http.get(f"{vite}/second/x").status_code == 400, "the new route")
        tunnel = {"Host": "t.example", "X-Forwarded-Proto": "https"}
        assert http.get(f"{dev.url}/second/1", headers=tunnel).text == "https://t.example/second/1"
        assert http.get(f"{dev.url}/console", headers=tunnel).status_code == 403
        assert "--allow-host" in http.get(f"{dev.url}/second/1", headers={"Host": "a.example"}).text
        children = psutil.Process(dev.child.pid).children()
    assert dev.child.returncode == 0
    assert [child.is_running() for child in children] == [False, False]


@pytest.mark.usefixtures("default_ports")
def test_dev_and_the_node_of_a_test_look_for_the_plugins_in_env(
    folder: Path, tmp_path: Path
) -> None:
    (folder / ".env").write_text("NUN_PLUGINS=absent")
    assert "There is no plugin 'absent'" in nun_db("dev", str(folder)).stderr
    with pytest.raises(client.Unavailable, match="There is no plugin 'absent'"):
        TemporaryNode(tmp_path, folder)


def test_the_link_of_dev_has_the_local_password(folder: Path) -> None:
    with Dev(folder) as dev:
        assert f"Console: {dev.url}/console#password={local_password()}\n" in dev.printed()


def test_dev_works_for_a_user_who_cannot_have_a_local_password(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(folder / "rules.toml"))
    with Dev(folder) as dev:
        assert "password cannot be created" in dev.printed()
        password = dev.printed().partition("#password=")[2].split()[0]
        assert "app" in client.Admin(dev.url, "nun", password).databases()
        foreign = httpx.get(dev.url, headers={"Host": "evil.example"}, trust_env=False)
        assert foreign.status_code == 403


def test_dev_trusts_a_proxy_on_this_machine(folder: Path) -> None:
    with Dev(folder) as dev:
        headers = {"X-Forwarded-For": "203.0.113.7", "Authorization": "Bearer wrong"}
        httpx.get(f"{dev.url}/v1/db/app/keys/a", headers=headers, trust_env=False)
        dev.wait_for("Refused login")
        refusals = client.Admin(dev.url, "nun", local_password()).refusals()
        assert refusals[0]["address"] == "203.0.113.7"
        assert "NUN_TRUSTED_PROXIES" not in dev.printed()


def test_dev_prints_a_warning_about_the_rules_once(folder: Path) -> None:
    rules = '[keys."cards/{id}"]\nread = "anyone"\ncounts.votes = "votes/{id}/*"\n'
    with Dev(folder) as dev:
        dev.write("rules.toml", rules, prints="Set the rules")
    assert dev.printed().count("which matches no template") == 1


def test_dev_prints_function_output_and_errors_and_survives_a_node_crash(folder: Path) -> None:
    with Dev(folder) as dev:
        dev.child.send_signal(signal.SIGUSR1)
        (node,) = psutil.Process(dev.child.pid).children()
        node.kill()
        dev.wait_for("The node has exited")
        failing = "\n@app.transaction\ndef fail(context) -> None:\n    print('here')\n    1 / 0\n"
        dev.edit("functions.py", "return number\n", f"return number\n{failing}", prints="Reloaded")
        assert "fail:" in (folder / "schema.d.ts").read_text()
        as_admin = client.connect(dev.url, "app", user="nun", token=local_password())
        with as_admin, pytest.raises(client.NuntwistError):
            as_admin.call("fail", {})
        dev.wait_for("(?s)stdout: here.*ZeroDivisionError")
        assert "Refused" not in dev.printed()
        assert "does not have the rules" not in dev.printed()
        with client.connect(dev.url, "app") as visitor, pytest.raises(client.Forbidden):
            visitor.call("fail", {})
        dev.wait_for("Refused call.*fail")
        (node,) = psutil.Process(dev.child.pid).children()
        dev.child.kill()
        wait_until(lambda: has_exited(node), "the node ends with dev")


def test_dev_survives_a_node_that_exits_as_soon_as_its_page_is_announced(
    folder: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (port,) = free_ports(1)
    with closing(_DevServer(folder=folder, database="app", port=port, hosts=())) as server:
        monkeypatch.setattr(PageServer, "start", lambda _: server.close())
        server.start()
        server.report()
    assert "The node has exited" in capsys.readouterr().err


@pytest.mark.campaign
def test_dev_runs_the_accounts_server_only_while_the_rules_use_it(folder: Path) -> None:
    with Dev(folder) as dev, httpx.Client(base_url=dev.url, trust_env=False) as browser:
        browser.headers["Origin"] = dev.url
        assert browser.get("/accounts/keys").status_code == 404
        dev.edit("rules.toml", "[keys.die]", "[auth.accounts]\n[keys.die]", prints="Reloaded")
        guest = browser.post("/accounts/token").raise_for_status().json()
        # A restart of the node keeps the user, and its token stays valid.
        dev.edit("functions.py", "return number", "return 7", prints="Reloaded")
        assert browser.post("/accounts/token").json()["user"] == guest["user"]
        with client.connect(dev.url, "app", token=guest["token"]) as visitor:
            assert visitor.call("roll", {"sides": 2}) == 7
            assert visitor.user == guest["user"]
        children = psutil.Process(dev.child.pid).children()
        next(child for child in children if child.cmdline()[-1] == "accounts").kill()
        wait_until(lambda: "accounts server has exited" in dev.printed(), "dev reports the exit")
        dev.edit("rules.toml", "[keys.die]", "\n[keys.die]", prints="Reloaded")
        assert browser.post("/accounts/token").json()["user"] == guest["user"]
        dev.edit("rules.toml", "[auth.accounts]", "", prints="Reloaded")
        assert browser.get("/accounts/keys").status_code == 404
        assert len(psutil.Process(dev.child.pid).children()) == 1


def test_the_pytest_fixture_creates_guests_and_accounts(folder: Path) -> None:
    (folder / "rules.toml").write_text(ACCOUNT_RULES)
    (folder / "test_app.py").write_text(ACCOUNT_TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "no:schemathesis"]
    tested = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    assert "2 passed" in tested.stdout, tested.stdout


def test_dev_reloads_rules_and_functions_independently(folder: Path) -> None:
    with Dev(folder) as dev:
        dev.edit("rules.toml", "[auth]", "[auht]", prints="last good")
        dev.edit("functions.py", "return number", "return 77", prints="Reloaded functions.py")
        dev.edit("functions.py", "return 77", "return (", prints="functions.py, line 17")
        dev.edit("rules.toml", "[auht]", "[auth]  # Mended.", prints="Reloaded rules.toml")
        assert "Mended" in str(client.Admin(dev.url).get_rules("app"))
        with client.connect(dev.url, "app") as visitor:
            assert visitor.call("roll", {"sides": 2}) == 77


def test_dev_reloads_the_env_file_but_ignores_node_settings_in_it(folder: Path) -> None:
    (folder / ".env").write_text("SHOP_KEY=first\nNUN_REPLICATE_ADDR=127.0.0.1:1\nNUN_PWD=other\n")
    with (folder / "functions.py").open("a") as functions:
        functions.write(READS_A_KEY)
    with Dev(folder) as dev:

        def key() -> object:
            with client.connect(dev.url, "app", user="nun", token=local_password()) as as_admin:
                return as_admin.call("key", {})

        dev.wait_for("info  nuntwist_shop: loaded")
        assert key() == "first"
        dev.edit(".env", "first", "'second", prints=r"(?s)\.env, line 1.*last good")
        assert key() == "first"
        dev.edit(".env", "'second", "second", prints="Reloaded .env")
        assert key() == "second"
        assert dev.printed().count("in .env are ignored: NUN_PWD, NUN_REPLICATE_ADDR.") == 1


def has_exited(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def test_the_template_with_accounts_passes_its_tests_and_has_the_code_of_the_guide(
    tmp_path: Path,
) -> None:
    assert nun_db("init", str(tmp_path), "--accounts").returncode == 0
    guide = ROOT / "docs/guide/sharing.md"
    functions = block(guide, "python", "Write the functions")
    test = block(guide, "python", "Test it")
    assert functions in (tmp_path / "functions.py").read_text()
    assert test in (tmp_path / "test_app.py").read_text()
    for table in block(guide, "toml", "Write the rules").split("\n\n"):
        assert table in (tmp_path / "rules.toml").read_text()
    pages = guide, ROOT / "docs/guide/accounts.md", ROOT / "docs/reference/accounts.md"
    scripts = {script for page in pages for script in blocks(page, "js")}
    for script in scripts - {block(pages[1], "js", "Move the keys of anonymous users")}:
        # The template has no profiles, but calls another function in the same way.
        expected = script.replace("ensure_profile", "accept_invitations")
        assert expected in (tmp_path / "public/app.js").read_text()
    command = [sys.executable, "-m", "pytest", "-p", "no:schemathesis"]
    tested = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert "5 passed" in tested.stdout, tested.stdout


def test_dev_reports_a_port_in_use_with_its_option(tmp_path: Path) -> None:
    (tmp_path / "rules.toml").write_text('[keys.a]\nread = "anyone"\n')
    with socket.create_server(("127.0.0.1", 0)) as taken:
        failed = nun_db("dev", f"--port={taken.getsockname()[1]}", str(tmp_path))
    assert "set another address with --port." in failed.stderr


def test_a_second_dev_of_a_folder_says_to_stop_the_first(tmp_path: Path) -> None:
    (tmp_path / "rules.toml").write_text('[keys.a]\nread = "anyone"\n')
    with Dev(tmp_path):
        failed = nun_db("dev", f"--port={free_ports(1)[0]}", str(tmp_path))
    assert failed.returncode == 1
    assert "is already running" in failed.stderr
