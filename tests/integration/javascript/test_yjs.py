"""``nuntwist/yjs`` in the packed npm package, with the rules and the example of its guide."""

import json
import shutil
import signal
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.browsers.browser import SECONDS, expect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.network import serving
from tests.support.browsers.stored import wait_until_stored
from tests.support.documents import ROOT, block, blocks
from tests.support.npm import add_nuntwist, link_packages, run
from tests.support.processes.harness import PASSWORD, USER, Process
from tests.support.processes.ports import free_ports
from tests.support.processes.wire import create_with_rules

GUIDE = ROOT / "docs/guide/shared-text.md"
TRUSTED = block(GUIDE, "toml", "Write the rules")
UNTRUSTED = block(GUIDE, "toml", "Untrusted editors")
RULES = {
    "trusted": TRUSTED,
    "untrusted": UNTRUSTED,
    "slow": TRUSTED.replace("50/second", "12/second").replace("64KiB", "256B"),
    "members": TRUSTED.replace('"anyone"', '"exists members/{me}"')
    + '[keys."members/{user}"]\nwrite = "{user}"',
}
PAGE = """
<link rel="icon" href="data:,">
<script type="module">
import * as note from "./note.ts";
Object.assign(window, note, { text: note.doc.getText("text") });
text.observe(() => (document.body.textContent = text.toString()));
</script>
"""


def url_of(node: Process) -> str:
    host, port = node.address("HTTP")
    return f"http://{host}:{port}"


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    project = tmp_path_factory.mktemp("yjs")
    (project / "package.json").write_text('{"type": "module"}')
    link_packages(project)
    add_nuntwist(project)
    return project


def test_the_javascript_tests_of_the_provider_pass_against_two_nodes(
    project: Path, tmp_path: Path
) -> None:
    shutil.copy(Path(__file__).with_name("yjs.test.mjs"), project)
    with Process(tmp_path / "harbor") as harbor, Process(tmp_path / "ship") as ship:
        for name, rules in RULES.items():
            create_with_rules(harbor, name, rules)
        for node in (harbor, ship):
            node.create("plain", "plain-token")
        variables = {
            "HARBOR": url_of(harbor),
            "SHIP": url_of(ship),
            "NUNTWIST_AUTH": f"auth {USER} {PASSWORD}",
            "PYTHON": sys.executable,
            "FOLDER": str(ROOT / "examples/programs/fold_notes.py"),
        }
        command = ["node", "--test", "yjs.test.mjs"]
        print(run(project, *command, **variables))


def test_the_guide_and_the_provider_pass_the_type_check(project: Path) -> None:
    wrong = '// @ts-expect-error: there is no such event\nprovider.on("synched", () => {});'
    (project / "typed.ts").write_text("\n".join([*blocks(GUIDE, "ts"), wrong]))
    # Copy the package out of node_modules, because TypeScript does not check JavaScript there.
    shutil.copytree(project / "node_modules" / "nuntwist", project / "source")
    options = {"target": "es2023", "module": "nodenext", "strict": True, "noEmit": True}
    configuration = {
        "compilerOptions": options | {"allowJs": True, "checkJs": True},
        "files": ["typed.ts", "source/bindings/yjs.js"],
    }
    (project / "tsconfig.types.json").write_text(json.dumps(configuration))
    run(project, "node_modules/.bin/tsc", "--project", "tsconfig.types.json")


def test_the_guides_page_survives_a_killed_node_and_a_reload(
    project: Path, tmp_path: Path, browser: Any
) -> None:
    (port,) = free_ports(1)
    settings = f'"notes", url: "http://127.0.0.1:{port}"'
    example = block(GUIDE, "ts", "Connect a document")
    (project / "note.ts").write_text(example.replace('"app"', settings))
    (project / "index.html").write_text(PAGE)
    run(project, "node_modules/.bin/vite", "build", "--assetsDir=.")
    files = {file.name: file.read_text() for file in (project / "dist").iterdir()}
    node = Process(tmp_path, variables={"NUN_HTTP_ADDR": f"127.0.0.1:{port}"})
    with node, serving(files) as origin, browser.new_context() as one, browser.new_context() as two:
        create_with_rules(node, "notes", TRUSTED)
        ann, ben = one.new_page(), two.new_page()
        for page in (ann, ben):
            page.set_default_timeout(SECONDS * 1000)
            page.goto(f"{origin}/index.html")
            page.wait_for_function("provider.synced")
        ben.evaluate("text.insert(0, 'online')")
        expect(ann.locator("body")).to_have_text("online")
        ben.wait_for_function("provider.awareness.getStates().size === 2")
        keys = "db.query('notes/plan/updates/*').then(({ entries }) => [...entries.keys()])"
        (update,) = ann.evaluate(keys)
        wait_until_stored(ann, "cache", update)

        node.stop(signal.SIGKILL)
        ann.wait_for_function("provider.status === 'disconnected' && !provider.synced")
        ann.evaluate("text.insert(6, ', offline')")
        ann.wait_for_function("db.pending > 0")
        # Reload before the Yjs provider has sent this edit. The edit must not be lost.
        with ann.expect_navigation():
            ann.evaluate("text.insert(15, ', leaving'); location.reload()")
        expect(ann.locator("body")).to_have_text("online, offline, leaving")
        ann.evaluate("text.insert(24, ', reloaded')")
        ben.evaluate("text.insert(0, 'Ben: ')")

        node.start()
        for page in (ann, ben):
            page.evaluate("dispatchEvent(new Event('online'))")
        for page in (ann, ben):
            expect(page.locator("body")).to_have_text("Ben: online, offline, leaving, reloaded")
            page.wait_for_function("provider.synced")
        client = ann.evaluate("doc.clientID")
        ben.wait_for_function(f"provider.awareness.getStates().has({client})")
        ben.evaluate("provider.awareness.on('change', (_, origin) => (window.cause = origin))")
        ann.goto("about:blank")
        ben.wait_for_function(f"!provider.awareness.getStates().has({client})")
        assert ben.evaluate("cause === provider"), "the state has only timed out"
