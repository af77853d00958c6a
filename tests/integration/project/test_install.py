"""The commands of docs/operations/node.md install a working program into a fresh environment.

The source tree is copied, and the programs run in other directories, so that no file is found only
because it is in the repository. The dependencies come from the package index (or pip's cache), as
they do for a user, so a dependency that is missing from pyproject.toml is noticed.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from nuntwist import __version__
from tests.support.browsers.browser import CHROMIUM, expect
from tests.support.browsers.browser import browser as browser
from tests.support.browsers.domain import Mail, caddy, program, served
from tests.support.browsers.notes import guest_page, leave, printed_codes, share_a_note
from tests.support.documents import block, blocks
from tests.support.processes.dev import Dev
from tests.support.processes.ports import free_ports
from tests.support.sources import SOURCES

ROOT = Path(__file__).parents[3]
INSTALL, START = blocks(ROOT / "docs/operations/node.md", "sh", "Install for systemd")


def run(*command: str | Path, cwd: Path) -> subprocess.CompletedProcess[str]:
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("NUN_", "PYTHON", "VIRTUAL_ENV", "COV_"))
    }
    return subprocess.run(
        [str(word) for word in command],
        cwd=cwd,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )


def install_the_wheel(source: Path, venv: Path) -> None:
    """Build the wheel with ``make dist``, install it, and copy it beside the environment."""
    ready = f"--assume-old={venv}/.run-installed"
    built = run("make", "-f", ROOT / "Makefile", ready, f"VENV={venv}", "dist", cwd=source)
    assert built.returncode == 0, built.stderr
    wheel, package = sorted((source / "dist").iterdir())
    assert wheel.name == f"nuntwist-{__version__}-py3-none-any.whl"
    assert package.name == f"nuntwist-{__version__}.tgz"
    shutil.copy(wheel, venv.parent)
    installed = run(venv / "bin/pip", "install", "--force-reinstall", "--no-deps", wheel, cwd=venv)
    assert installed.returncode == 0, installed.stderr


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The ``bin`` directory of a fresh virtual environment with nuntwist installed."""
    place = tmp_path_factory.mktemp("install")
    source = place / "source"
    source.mkdir()
    for name in SOURCES:
        if (ROOT / name).is_dir():
            ignore = shutil.ignore_patterns("__pycache__", "dropin.cache")
            shutil.copytree(ROOT / name, source / name, ignore=ignore)
        elif (ROOT / name).exists():
            shutil.copy(ROOT / name, source / name)
    commands = INSTALL.replace("python3.15 ", f"{shlex.quote(sys.executable)} ")
    commands = commands.replace("/opt/nuntwist", str(place / "venv"))
    quiet = "export PIP_QUIET=1 PIP_COMPILE=0 PIP_DISABLE_PIP_VERSION_CHECK=1\n"
    installed = run("sh", "-ec", quiet + commands, cwd=source)
    assert installed.returncode == 0, installed.stderr
    if shutil.which("npm"):
        install_the_wheel(source, place / "venv")
    consistent = run(place / "venv/bin/pip", "check", cwd=place)
    assert consistent.returncode == 0, consistent.stdout
    shutil.rmtree(source)
    return place / "venv/bin"


def test_twistd_finds_the_plugin(programs: Path, tmp_path: Path) -> None:
    listed = run(programs / "twistd", "--help", cwd=tmp_path)
    assert listed.returncode == 0, listed.stderr
    assert any(line.split()[:1] == ["nundb"] for line in listed.stdout.splitlines())
    # Twisted's own plugins are still listed, so the installation did not replace their package.
    assert any(line.split()[:1] == ["web"] for line in listed.stdout.splitlines())


def test_the_installation_has_all_files_of_the_javascript_client(
    programs: Path, tmp_path: Path
) -> None:
    code = "from nuntwist.net.http.nuntwist_js import *; [module_response(one) for one in MODULES]"
    joined = run(programs / "python", "-c", code, cwd=tmp_path)
    assert joined.returncode == 0, joined.stderr


def test_a_message_names_a_page_of_the_installed_manual(programs: Path, tmp_path: Path) -> None:
    command = "env", "NUN_NOTHING_LIKE_THIS=1", programs / "twistd", "-n", "nundb"
    page = Path(run(*command, cwd=tmp_path).stderr.partition(" see ")[2].removesuffix(".\n"))
    assert page.is_relative_to(programs.parent)
    assert page.read_text() == (ROOT / "docs/reference/settings.md").read_text()
    manual = page.parents[1]
    installed = {path.relative_to(manual) for path in manual.rglob("*.*")}
    assert installed == {path.relative_to(ROOT / "docs") for path in ROOT.glob("docs/**/*.md")}
    assert str(manual / "index.md") in run(programs / "nun-db", "--help", cwd=tmp_path).stdout


def test_twistd_explains_the_options(programs: Path, tmp_path: Path) -> None:
    explained = run(programs / "twistd", "nundb", "--help", cwd=tmp_path)
    assert explained.returncode == 0, explained.stderr
    assert "NUN_TCP_ADDR" in explained.stdout


@pytest.mark.usefixtures("default_ports")
def test_a_node_starts_with_the_commands_of_the_guide(programs: Path, tmp_path: Path) -> None:
    commands = START.replace("/opt/nuntwist/bin", str(programs))
    commands = commands.replace("/tmp/nuntwist", str(tmp_path / "data"))
    (tmp_path / "nuntwist.env").write_text(
        "NUN_USER=admin\nNUN_PWD=pass+word/1=\n"
        "NUN_WS_ADDR=127.0.0.1:0\nNUN_HTTP_ADDR=127.0.0.1:0\nNUN_TCP_ADDR=127.0.0.1:0\n"
    )
    commands = commands.rstrip("\n") + " 2> log &\n"
    commands += "until grep -q 'is ready' log; do kill -0 $!; sleep 0.1; done; kill $!; wait $!"
    ended = run("sh", "-ec", commands, cwd=tmp_path)
    assert ended.returncode == 0, (tmp_path / "log").read_text()
    assert (tmp_path / "data" / "node.json").exists()


def test_a_bad_setting_stops_twistd_with_one_sentence(programs: Path, tmp_path: Path) -> None:
    ended = run(programs / "twistd", "-n", "nundb", "--tcp-address", "0.0.0.0:1", cwd=tmp_path)
    assert ended.returncode == 1
    assert ended.stderr.startswith("--tcp-address asks to listen on")
    assert ended.stderr.count("\n") == 1
    assert ended.stdout == ""


def test_the_command_line_is_installed(programs: Path, tmp_path: Path) -> None:
    version = run(programs / "nun-db", "-V", cwd=tmp_path)
    assert version.returncode == 0, version.stderr
    assert __version__ in version.stdout


PLUGIN_TESTS = """
from nuntwist.cluster.bully.election.kinds import BULLY
from nuntwist.testing import ElectionConformance, StorageConformance

class TestElection(ElectionConformance):
    def make_kind(self):
        return BULLY

def test_pytest_finds_the_fixture(nuntwist_db):
    assert nuntwist_db.increment("key") == 1
"""


@pytest.mark.campaign
def test_the_conformance_suites_and_the_fixture_need_only_pytest(
    programs: Path, tmp_path: Path
) -> None:
    without = run(programs / "python", "-c", "import nuntwist.testing, pytest", cwd=tmp_path)
    assert "No module named 'pytest'" in without.stderr
    tools = tmp_path / "tools"
    installed = run(programs / "pip", "install", "--target", tools, "pytest", cwd=tmp_path)
    assert installed.returncode == 0, installed.stderr
    (tmp_path / "test_plugin.py").write_text(PLUGIN_TESTS)
    command = "env", f"PYTHONPATH={tools}", programs / "python", "-m", "pytest", "test_plugin.py"
    tested = run(*command, cwd=tmp_path)
    assert tested.returncode == 0, tested.stdout


def test_every_file_of_the_package_is_installed(programs: Path) -> None:
    (site,) = (programs.parent / "lib").glob("python*/site-packages")
    sources = {
        path.relative_to(ROOT)
        for path in (ROOT / "nuntwist").rglob("*")
        if path.is_file() and "__pycache__" not in path.parts
    }
    missing = {str(path) for path in sources if not (site / path).exists()}
    assert missing == set()
    assert (site / "twisted/plugins/nuntwist_plugin.py").exists()
    assert not (site / "tests").exists()
    assert not (site / "benchmarks").exists()


@pytest.mark.campaign
@pytest.mark.browser
@pytest.mark.skipif(CHROMIUM is None, reason="no chromium is installed")
def test_two_open_pages_follow_the_development_of_a_new_application(
    programs: Path, tmp_path: Path, browser: Any
) -> None:
    folder = tmp_path / "empty"
    folder.mkdir()
    created = run(programs / "nun-db", "init", ".", cwd=folder)
    assert created.returncode == 0, created.stderr
    with Dev(folder, programs) as dev, browser.new_page() as ann, browser.new_page() as ben:
        ann.goto(dev.url)
        ben.goto(dev.url)

        def add(text: str) -> None:
            ann.fill("input", text)
            ann.press("input", "Enter")

        def roll(number: int) -> None:
            ben.click("#roll")
            expect(ann.locator("#die")).to_have_text(str(number))

        add("the first note")
        expect(ben.locator("li")).to_have_text(["the first note"])

        dev.edit("rules.toml", "maxLength = 280", "maxLength = 5", prints="Reloaded rules.toml")
        add("too long")
        dev.wait_for(r"Refused set notes/.*\[rule notes/\{id\}\]")
        expect(ann.locator("#problem")).not_to_be_empty()
        dev.edit("rules.toml", "maxLength = 5", "maxLength = ?", prints=r"rules.toml.*line 20")
        add("short")
        expect(ben.locator("li")).to_have_text(["short", "the first note"])
        dev.edit("rules.toml", "maxLength = ?", "maxLength = 99", prints="Reloaded rules.toml")
        add("long again")
        expect(ben.locator("li").first).to_have_text("long again")

        counting = '(context.get("die") or 40) + 1'
        dev.edit("functions.py", "random.randint(1, sides)", counting, prints="Reloaded functions")
        roll(41)
        dev.edit("functions.py", "+ 1", "+ ?", prints="functions.py, line 15: SyntaxError")
        roll(42)
        dev.edit("functions.py", "+ ?", "+ 8", prints="Reloaded functions.py")
        roll(50)


def test_a_shop_with_pydantic_a_secret_a_webhook_and_a_migration_works(
    programs: Path, tmp_path: Path
) -> None:
    pins = f"--constraint={ROOT / 'constraints.txt'}"
    packages = "pydantic", "stripe", "pytest"
    installed = run(programs / "pip", "install", "--no-compile", pins, *packages, cwd=tmp_path)
    assert installed.returncode == 0, installed.stderr
    parts = ROOT / "tests/support/inputs/shop"
    migrations = ROOT / "docs/guide/migrations.md"
    sources = [*blocks(ROOT / "docs/guide/webhooks.md", "python"), *blocks(migrations, "python")]
    functions = [(parts / "orders.py").read_text()]
    functions += [source.replace("app = App()\n", "") for source in sources]
    functions.append('os.environ["STRIPE_WEBHOOK_SECRET"]  # Libraries read their keys at once.')
    (tmp_path / "functions.py").write_text("\n".join(functions))
    (tmp_path / ".env").write_text("STRIPE_WEBHOOK_SECRET=whsec_shop\n")
    visitors = 'auth.anonymous = "30/hour"\nfunctions.place_order.call = "anyone"\n'
    (tmp_path / "rules.toml").write_text(visitors + block(migrations, "toml", "Widen the schema"))
    shutil.copy(parts / "shop_checks.py", tmp_path / "test_shop.py")
    typed = run(programs / "nun-db", "types", cwd=tmp_path)
    assert typed.returncode == 0, typed.stderr
    tested = run(programs / "pytest", "-q", cwd=tmp_path)
    assert "4 passed" in tested.stdout, tested.stdout


@contextmanager
def on_a_domain(programs: Path, folder: Path, place: Path) -> Iterator[str]:
    """Serve an application with the files of ``nun-db domain``, and yield its origin.

    Only the paths, the ports, the admin's credentials and the mail server are those of the test.
    """
    port, node_port, accounts_port = free_ports(3)
    node_address = f"127.0.0.1:{node_port}"
    accounts_address = f"127.0.0.1:{accounts_port}"
    nun_db = programs / "nun-db"
    written = run(nun_db, "domain", f"localhost:{port}", "--tls-internal", cwd=folder)
    assert written.returncode == 0, written.stderr

    def settings(name: str) -> dict[str, str]:
        lines = re.findall(r"(?m)^(\w+)=(.*)", (folder / ".domain" / name).read_text())
        return dict(lines) | {"NUN_APP": str(folder), "PYTHONPATH": ""}

    admin = {"NUN_USER": "admin", "NUN_PWD": "the-password-of-the-test"}
    node = settings("node.env") | admin
    unit = (folder / ".domain/systemd/nuntwist.service").read_text()
    node |= dict(re.findall(r"(?m)^Environment=(NUN_ACCOUNTS_\w+)=(.*)", unit))
    node["NUN_HTTP_ADDR"] = node_address
    node["NUN_ACCOUNTS_URL"] = f"http://{accounts_address}"
    accounts = settings("accounts.env")
    accounts["ACCOUNTS_SIGN_UP"] = "open"
    accounts["ACCOUNTS_ADDRESS"] = accounts_address
    accounts["ACCOUNTS_NODE"] = f"http://{node_address}"
    accounts["ACCOUNTS_DATA"] = str(place / "accounts")
    with (
        served(Mail) as mail,
        caddy(place, port, folder / ".domain/Caddyfile", NODE_ADDRESS=node_address),
        program([nun_db, "start"], node_port, place, **node),
        program(
            [nun_db, "accounts"],
            accounts_port,
            place,
            **accounts | {"ACCOUNTS_MAIL": f"smtp://{mail}"},
        ),
    ):
        variables = [f"{name}={value}" for name, value in admin.items()]
        variables.append(f"NUN_URL=http://{node_address}")
        applied = run("env", *variables, nun_db, "apply", cwd=folder)
        assert applied.returncode == 0, applied.stderr
        yield f"https://localhost:{port}"


def mailed_code(email: str) -> str:
    return re.findall(r"\b[A-Z0-9]{4}-[A-Z0-9]{4}\b", Mail.last.pop(email))[-1]


@pytest.mark.browser
@pytest.mark.skipif(CHROMIUM is None, reason="no chromium is installed")
@pytest.mark.skipif(shutil.which("npm") is None, reason="make dist needs npm")
def test_an_application_with_accounts_runs_in_development_and_on_a_domain(
    programs: Path, tmp_path: Path, browser: Any
) -> None:
    early = run(programs / "nun-db", "init", "early", "--accounts", cwd=tmp_path)
    assert early.returncode == 0
    assert 'pip install "WHEEL_FILE[accounts]"' in early.stderr

    commands = block(ROOT / "docs/guide/accounts.md", "sh", "Create an application with accounts")
    install, init, develop = map(shlex.split, commands.splitlines())
    (wheel,) = programs.parents[1].glob("*.whl")
    extra = install[2].replace("WHEEL", str(wheel))
    pins = f"--constraint={ROOT / 'constraints.txt'}"
    installed = run(programs / "pip", "install", "--no-compile", pins, extra, cwd=tmp_path)
    assert installed.returncode == 0, installed.stderr
    created = run(programs / init[0], *init[1:], cwd=tmp_path)
    assert (created.returncode, created.stderr) == (0, "")
    folder = tmp_path / develop[2]
    with (
        Dev(folder, programs) as dev,
        guest_page(browser, dev.url) as ann,
        guest_page(browser, dev.url) as ben,
    ):
        share_a_note(ann, ben, printed_codes(dev))

    with (
        on_a_domain(programs, folder, tmp_path) as origin,
        guest_page(browser, origin) as ann,
        guest_page(browser, origin) as ben,
    ):
        share_a_note(ann, ben, mailed_code)
        leave(ann, ben)
