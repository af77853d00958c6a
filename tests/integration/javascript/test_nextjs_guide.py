"""Follows the guide to Next.js with the real Next.js, in development and in production.

Next.js is large, so it has its own lock file in the folder ``nextjs``.
"""

import os
import re
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.domain import Mail, served
from tests.support.browsers.notes import Codes, guest_page, printed_codes, sign_in, submit
from tests.support.documents import ROOT, block, blocks
from tests.support.npm import add_nuntwist, install, run
from tests.support.processes.command_line import nun_db
from tests.support.processes.dev import PROGRAMS, Dev
from tests.support.processes.harness import clean_environment, wait_until
from tests.support.processes.ports import free_ports

GUIDE = ROOT / "docs/guide/nextjs.md"
NEXT = "node_modules/.bin/next"
RECORD_STATES = """
globalThis.statuses = [];
accounts.subscribe((email, state) => statuses.push(state.status));
globalThis.emailWhenReady = db.ready.then(() => accounts.email, () => null);
"""


@pytest.fixture
def project(tmp_path: Path) -> Path:
    modules = install(Path(__file__).with_name("nextjs"))
    # Turbopack follows no symbolic link out of the project, so use hard links where possible.
    is_same_disk = modules.stat().st_dev == tmp_path.stat().st_dev
    run(tmp_path, "cp", "-al" if is_same_disk else "-a", str(modules), ".")
    run(tmp_path, "cp", *map(str, modules.parent.glob("package*.json")), ".")
    add_nuntwist(tmp_path)
    assert nun_db("init", str(tmp_path / "backend"), "--accounts").returncode == 0
    with (tmp_path / "backend/functions.py").open("a") as functions:
        functions.writelines(blocks(GUIDE, "python"))
    for code in blocks(GUIDE, "jsx?"):
        name = code.splitlines()[0].removeprefix("// ")
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(code + RECORD_STATES if name == "app/db.js" else code)
    return tmp_path


@contextmanager
def listening(project: Path, port: int, command: str, variables: dict[str, str]) -> Iterator[None]:
    """Run a server, wait for its port, and kill it with its children in the end."""
    environment = clean_environment() | variables | {"PORT": str(port)}
    child = subprocess.Popen(command.split(), cwd=project, env=environment, start_new_session=True)

    def is_listening() -> bool:
        assert child.poll() is None
        with suppress(OSError), socket.create_connection(("localhost", port)):
            return True
        return False

    try:
        wait_until(is_listening, command)
        yield
    finally:
        with suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
        child.wait()


def next_variables(node_port: int) -> dict[str, str]:
    return {"NUN_URL": f"http://127.0.0.1:{node_port}", "NEXT_TELEMETRY_DISABLED": "1"}


def save_token(project: Path, mode: str, variables: dict[str, str]) -> None:
    scripts = blocks(GUIDE, "sh")
    (command,) = [script for script in scripts if f".env.{mode}.local" in script]
    run(project, "sh", "-c", command, PATH=f"{PROGRAMS}:{os.environ['PATH']}", **variables)


def mailed_code(email: str) -> str:
    return str(re.findall(r"\b[A-Z0-9]{4}-[A-Z0-9]{4}\b", Mail.last[email])[-1])


def keep_a_note(browser: Any, origin: str, code_for: Codes) -> None:
    with guest_page(browser, origin) as page:
        sign_in(page, "ann@example.com", code_for)
        assert page.evaluate("statuses") == ["loading", "signed-in"]
        assert page.evaluate("emailWhenReady") == "ann@example.com"
        submit(page, "A new note", "milk")
        with page.context.new_page() as second:
            second.goto(origin)
            expect(second.get_by_role("listitem")).to_have_text(["milk"])
            assert "<p>Notes so far: 1</p>" in second.goto(f"{origin}/stats").text()
            assert "<p>Notes of ann@example.com: 1</p>" in second.goto(f"{origin}/me").text()
        cookies = page.context.cookies()
        page.get_by_role("link", name="Sign out").click()
        page.get_by_role("button", name="Sign Out").click()
        expect(page.get_by_text("You are a guest.")).to_be_visible()
        assert ">Sign in</a>" in page.goto(f"{origin}/me").text()
        # The cookie of an ended session identifies nobody.
        page.context.add_cookies(cookies)
        assert ">Sign in</a>" in page.goto(f"{origin}/me").text()
        # A cancelled sign-in with a provider ends here.
        page.goto(f"{origin}/accounts/start/")
        assert page.url == f"{origin}/accounts/login"


@pytest.mark.campaign
def test_development(browser: Any, project: Path) -> None:
    node_port, port = free_ports(2)
    variables = next_variables(node_port)
    with Dev(project / "backend", port=node_port) as dev:
        save_token(project, "development", variables)
        with listening(project, port, f"{NEXT} dev --hostname localhost", variables):
            keep_a_note(browser, f"http://localhost:{port}", printed_codes(dev))


@pytest.mark.campaign
def test_production(browser: Any, project: Path) -> None:
    node_port, port = free_ports(2)
    # Chromium resolves this name and treats it as secure, but to the servers it is any domain.
    origin = f"http://notes.localhost:{port}"
    settings = block(GUIDE, "ini", "With `nun-db serve`")
    variables = dict(re.findall(r"(\w+)=(.*)", settings)) | {"ACCOUNTS_ORIGIN": origin}
    variables["NUN_PWD"] = "a-long-password"
    serve = f"{PROGRAMS}/nun-db serve backend --bind 127.0.0.1"
    run(project, NEXT, "build", **next_variables(node_port))
    with (
        served(Mail) as mail,
        listening(project, node_port, serve, variables | {"ACCOUNTS_MAIL": f"smtp://{mail}"}),
    ):
        save_token(project, "production", variables | next_variables(node_port))
        start = f"{NEXT} start --hostname 127.0.0.1"
        with listening(
            project, port, start, next_variables(node_port) | {"ACCOUNTS_ORIGIN": origin}
        ):
            keep_a_note(browser, origin, mailed_code)
