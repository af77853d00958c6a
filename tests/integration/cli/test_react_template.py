"""``nun-db init --template react`` and ``nun-db pack`` create a project that Vite can build."""

import json
import re
import tarfile
from ipaddress import ip_address
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from nuntwist.cli.app.dev import lan_address
from nuntwist.client import Admin, Unauthorized
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.notes import (
    guest_page,
    leave,
    printed_codes,
    share_a_note,
    sign_in,
    submit,
)
from tests.support.documents import ROOT
from tests.support.npm import WEB, add_nuntwist, build_react_template, install, link_packages, run
from tests.support.processes.command_line import nun_db, url
from tests.support.processes.dev import Dev
from tests.support.processes.harness import Process
from tests.support.processes.wire import create_with_rules

RECORD_SOCKETS = """window.sockets = [];
window.WebSocket = class extends WebSocket {
  constructor(...parameters) {
    super(...parameters);
    sockets.push(this);
  }
};"""
HAS_ONE_CONNECTION = """(title) => {
  const open = sockets.filter(({ readyState }) => readyState === WebSocket.OPEN);
  const hearsEdits = open.some(({ protocol }) => protocol === "vite-hmr");
  const toNode = open.filter(({ url }) => url.includes("/v1/"));
  return document.title === title && hearsEdits && toNode.length === 1;
}"""


def test_the_package_has_the_files_that_npm_would_pack(tmp_path: Path) -> None:
    install(ROOT)
    (packed,) = json.loads(run(WEB, "npm", "pack", "--dry-run", "--json"))
    file = tmp_path / packed["filename"]
    assert nun_db("pack", str(tmp_path)).stdout == f"{file}\n"
    with tarfile.open(file) as archive:
        assert set(archive.getnames()) == {f"package/{entry['path']}" for entry in packed["files"]}


def test_the_template_compiles_and_runs(browser: Any, tmp_path: Path) -> None:
    project = tmp_path / "project"
    build_react_template(project)
    with Process(tmp_path, "--app", str(project)) as node, browser.new_context() as context:
        create_with_rules(node, "app", (project / "rules.toml").read_text())
        writer = context.new_page()
        reader = context.new_page()
        for page in (writer, reader):
            page.goto(url(node))
        writer.get_by_label("A new note").fill("milk")
        writer.get_by_role("button", name="Add").click()
        writer.get_by_role("button", name="Roll the die").click()
        expect(reader.get_by_role("listitem")).to_have_text("milk")
        expect(reader.get_by_label("The die")).not_to_have_text("?")
    with Dev(project) as dev, browser.new_page() as page:
        page.goto(vite_url(dev))
        expect_no_leak_after_edits(page, project)


def expect_one_explanation(page: Any, url: str, **response: Any) -> None:
    """Load a page whose token requests get ``response``, and expect one hint in its console."""
    lines: list[str] = []
    page.on("console", lambda line: lines.append(line.text))
    page.route("**/accounts/token", lambda route: route.fulfill(**response))
    page.goto(url)
    for _ in range(3):
        page.wait_for_event("request", lambda request: request.url.endswith("/accounts/token"))
    (explanation,) = [line for line in lines if "/accounts/token" in line]
    assert "add [auth.accounts] to rules.toml" in explanation


def expect_no_leak_after_edits(page: Any, project: Path) -> None:
    """Edit db.ts and a module that it imports, and expect one open connection after each edit."""
    page.add_init_script(RECORD_SOCKETS)
    page.reload()
    page.wait_for_function(HAS_ONE_CONNECTION, arg=page.title())
    imported = project / "src/title.ts"
    imported.write_text('export const title = "first edit";')
    with (project / "src/db.ts").open("a") as source:
        source.write('import { title } from "./title";db.ready.then(() => document.title = title);')
    page.wait_for_function(HAS_ONE_CONNECTION, arg="first edit")
    imported.write_text('export const title = "second edit";')
    page.wait_for_function(HAS_ONE_CONNECTION, arg="second edit")


def vite_url(dev: Dev) -> str:
    dev.wait_for(r"Local.*\n")
    uncolored = re.sub(r"\x1b\[\d+m", "", dev.printed())
    return str(re.findall(r"Local: +(\S+)", uncolored)[0])


@pytest.mark.campaign
def test_the_template_with_accounts_runs_on_vite(browser: Any, tmp_path: Path) -> None:
    project = tmp_path / "project"
    build_react_template(project, "--accounts")
    with Dev(project) as dev:
        vite = vite_url(dev)
        with guest_page(browser, vite) as ann, guest_page(browser, vite) as ben:
            share_a_note(ann, ben, printed_codes(dev))
            for response in ({"status": 404}, {"body": "<p>", "content_type": "text/html"}):
                with ann.context.new_page() as offline:
                    expect_one_explanation(offline, vite, **response)
                    expect(offline.get_by_text("Signed in as ann@example.com.")).to_be_visible()
                    expect(offline.get_by_role("status")).to_contain_text("sign-in service")
            with ann.context.new_page() as limited:
                refusal = {"status": 429, "json": {"error": "There are too many requests."}}
                limited.route("**/accounts/token", lambda route: route.fulfill(**refusal))
                limited.goto(vite)
                expect(limited.get_by_role("status")).to_contain_text("Too many visitors")
                limited.unroute("**/accounts/token")
                expect(limited.get_by_role("status")).to_be_empty()
            assert "Refused" not in dev.printed()
            leave(ann, ben)
            expect_no_leak_after_edits(ann, project)


@pytest.mark.campaign
def test_a_phone_signs_in_but_gets_no_secret(browser: Any, tmp_path: Path) -> None:
    address = lan_address()
    if address is None or ip_address(address).is_global:
        pytest.skip("this machine is not in a private network")
    project = tmp_path / "project"
    assert nun_db("init", "--template=react", "--accounts", str(project)).returncode == 0
    link_packages(project)
    add_nuntwist(project)
    (project / "backup").mkdir()
    secrets = ["service-account.json", "backup/accounts.zip", "backup/index.html", "deploy.js"]
    for name in secrets:
        (project / name).write_text('"hush"')
    (project / "imported.json").write_text('"from outside src"')
    with (project / "src/main.tsx").open("a") as script:
        script.write('import title from "../imported.json";\ndocument.title = title;\n')
    with Dev(project, options=["--lan"]) as dev:
        dev.wait_for(rf"Network.*{address}.*\n")
        uncolored = re.sub(r"\x1b\[\d+m", "", dev.printed())
        vite = re.findall(rf"http://{address}:\d+", uncolored)[0]
        with guest_page(browser, vite) as phone:
            assert not phone.evaluate("isSecureContext")
            sign_in(phone, "ann@example.com", printed_codes(dev))
            submit(phone, "A new note", "milk")
            expect(phone.get_by_role("listitem")).to_have_text(["milk"])
            for path in ("/.nuntwist/accounts/secret", "/functions.py", "/__open-in-editor"):
                assert phone.evaluate("async (path) => (await fetch(path)).status", path) == 403
            expect(phone).to_have_title("from outside src")
            for prefix, name, query in product(
                ["", f"/@fs{project}", "/src/%2e%2e"], secrets, ["", "?import", "?import&raw"]
            ):
                url = f"{prefix}/{name}{query}"
                assert "hush" not in phone.evaluate("async (url) => (await fetch(url)).text()", url)
        node = f"http://{address}:{dev.port}"
        (password,) = re.findall(r"#password=(\w+)", uncolored)
        assert Admin(node, "nun", password).functions("app")
        with pytest.raises(Unauthorized):
            Admin(f"http://127.0.0.1:{dev.port}").functions("app")
