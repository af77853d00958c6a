"""Vitest, Jest and service workers work with the templates as the manual says."""

import re
from pathlib import Path
from typing import Any

import pytest

from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.notes import guest_page, printed_codes, sign_in
from tests.support.documents import ROOT, block, blocks
from tests.support.npm import add_nuntwist, install, run
from tests.support.processes.command_line import nun_db
from tests.support.processes.dev import Dev

TESTING = ROOT / "docs/guide/testing.md"
URL_IN_THE_MANUAL = "http://127.0.0.1:3013"
BABEL_CONFIG = (
    'module.exports = { presets: [["@babel/preset-env", { targets: { node: "current" } }]] };'
)
JEST_TEST = """
import { renderHook, waitFor } from "@testing-library/react";
import { connect } from "nuntwist";
import { Accounts } from "nuntwist/accounts";
import { useWatch } from "nuntwist/react";

test("a hook shows the result of a function", async () => {
  expect(Accounts).toBeDefined();
  const db = connect({ database: "app", persist: true });
  const { result } = renderHook(() => useWatch(db, "die"));
  const number = await db.call("roll", { sides: 6 });
  await waitFor(() => expect(result.current.data).toBe(number), { timeout: 60_000 });
  db.close();
}, 60_000);
"""
ROUTE = """
from nuntwist.app import Response

@app.route("/report")
def report(db, request):
    return Response("The report")
"""


def create(project: Path, *options: str) -> None:
    """Write the React template, with the packages of the tools."""
    assert nun_db("init", "--template=react", *options, str(project)).returncode == 0
    modules = install(Path(__file__).with_name("front_end_tools"))
    # The runners resolve symbolic links, and would then not find the project's packages.
    is_same_disk = modules.stat().st_dev == project.stat().st_dev
    run(project, "cp", "-al" if is_same_disk else "-a", str(modules), ".")
    add_nuntwist(project)


@pytest.mark.campaign
def test_vitest_and_jest_run_the_examples_of_the_guide(tmp_path: Path) -> None:
    project = tmp_path / "project"
    create(project)
    config, setup = blocks(TESTING, "js", "With Jest")
    files = {
        "src/App.test.tsx": block(TESTING, "tsx", "Test a front end"),
        "jest.config.cjs": config,
        "jest.setup.cjs": setup,
        "babel.config.cjs": BABEL_CONFIG,
        "hooks.test.js": JEST_TEST,
    }
    with Dev(project) as dev:
        for name, code in files.items():
            (project / name).write_text(code.replace(URL_IN_THE_MANUAL, dev.url))
        output = run(project, "npx", "vitest", "run", "--testTimeout=60000", "src", NO_COLOR="1")
        assert re.search(r"Tests +1 passed", output)
        run(project, "npx", "jest", f"--cacheDirectory={tmp_path / 'jest'}", "hooks")


def expect_only_the_page_to_be_cached(browser: Any, project: Path) -> None:
    """With its service worker in control, a page reaches the node's paths, and opens offline."""
    with (project / "functions.py").open("a") as functions:
        functions.write(ROUTE)
    with Dev(project) as dev, guest_page(browser, dev.url) as page:
        page.evaluate("navigator.serviceWorker.ready.then(() => {})")
        page.reload()
        page.wait_for_function("navigator.serviceWorker.controller")
        sign_in(page, "ann@example.com", printed_codes(dev))
        page.goto(f"{dev.url}/report")
        expect(page.get_by_text("The report")).to_be_visible()
        page.goto(f"{dev.url}/console")
        expect(page.get_by_label("Password")).to_be_visible()
        assert page.goto(f"{dev.url}/v1/files/unknown").status >= 400
        page.goto(dev.url)
        page.get_by_role("link", name="Sign out").click()
        page.get_by_role("button", name="Sign Out").click()
        expect(page.get_by_text("You are a guest.")).to_be_visible()
        page.evaluate("navigator.serviceWorker.ready.then(() => {})")
        dev.child.terminate()
        dev.child.wait()
        page.goto(f"{dev.url}/?from=home")
        expect(page.get_by_role("status")).to_contain_text("Trying again")


@pytest.mark.campaign
def test_the_worker_of_vite_plugin_pwa(browser: Any, tmp_path: Path) -> None:
    project = tmp_path / "project"
    create(project, "--accounts")
    plugins = block(ROOT / "docs/guide/react.md", "js", "Work offline with vite-plugin-pwa")
    config = project / "vite.config.ts"
    edited = config.read_text().replace("  plugins: [react()],\n", plugins)
    config.write_text(f'import {{ VitePWA }} from "vite-plugin-pwa";\n{edited}')
    run(project, "npx", "vite", "build")
    expect_only_the_page_to_be_cached(browser, project)


@pytest.mark.campaign
def test_the_worker_of_the_guide(browser: Any, tmp_path: Path) -> None:
    project = tmp_path / "project"
    assert nun_db("init", "--accounts", str(project)).returncode == 0
    worker, register = blocks(ROOT / "docs/guide/offline.md", "js", "Add a service worker")
    files = '"/app.js", "/drafts.js", "/form.js", "/parts.js", "/nuntwist-accounts.js"'
    (project / "public/worker.js").write_text(worker.replace('"/chat.js"', files))
    with (project / "public/app.js").open("a") as script:
        script.write(register)
    expect_only_the_page_to_be_cached(browser, project)
