"""The npm package, packed and installed in a project from the React template.

All tests share that one installation. They cover the hooks for React, the collection for
TanStack DB, and the examples of the guide.
"""

import json
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.browsers.browser import SECONDS, expect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.documents import ROOT, block, blocks
from tests.support.npm import add_nuntwist, link_packages, run
from tests.support.processes.command_line import nun_db
from tests.support.processes.harness import PASSWORD, USER, Process
from tests.support.processes.ports import free_ports
from tests.support.processes.programs import python
from tests.support.processes.spending import spending_node
from tests.support.processes.wire import create_with_rules

ROOMS = """
auth.anonymous = "600/hour"
[keys."members/{room}/{user}"]
list = "anyone"
write = "{user}"
[keys."messages/{room}/{id}"]
list = "exists members/{room}/{me}"
"""
TYPES = """
import { createCollection } from "@tanstack/db";
import { useWatch } from "nuntwist/react";
import { nuntwistCollectionOptions } from "nuntwist/tanstack";
import { type Card, db } from "./db";

declare const room: string | null;
useWatch<Card>(db, room ? `rooms/${room}/*` : null).data satisfies Map<string, Card> | undefined;
useWatch<Card>(db, "cards/1").data satisfies Card | undefined;
useWatch(db, "cards/*", { count: true }).data satisfies number | undefined;
useWatch<Card>(db, "cards/1", { keepPreviousData: true }).data satisfies Card | undefined;
useWatch<Card>(db, room, { last: 5, keepPreviousData: true }).data?.get("cards/1")?.text;
// @ts-expect-error: a card has no such member
useWatch<Card>(db, "cards/*").data?.get("cards/1")?.title;
// @ts-expect-error: there is no such option
useWatch(db, "cards/*", { orderBy: "votes" });
const cards = createCollection(nuntwistCollectionOptions<Card>({ db, pattern: "cards/*" }));
cards.insert({ id: "1", text: "milk", votes: 0, owner: "ann" });
cards.utils.retry();
// @ts-expect-error: a row needs an id
cards.insert({ text: "milk", votes: 0, owner: "ann" });
"""
GUIDE_PAGE = """
<link rel="icon" href="data:,">
<div id="root"></div>
<script type="module">
import { createElement as element, StrictMode } from "react";
import { createRoot } from "react-dom/client";
import { Board } from "./Board";
import { db } from "./db";
import { Owners } from "./Owners";
import { Summary } from "./Summary";
import { Title } from "./Title";
await db.ready;
await db.set(`users/${db.user}`, { name: "Ann" });
await db.set("cards/1", { text: "milk" });
const parts = [element(Board), element(Summary, { selected: "cards/1" }), element(Owners)];
parts.push(element(Title, { cardKey: "cards/1" }));
createRoot(document.getElementById("root")).render(element(StrictMode, null, ...parts));
</script>
"""
PRESENCE_PAGE = """
<link rel="icon" href="data:,">
<div id="root"></div>
<script type="module">
import { connect } from "nuntwist";
import { useWatch } from "nuntwist/react";
import { createElement as element, StrictMode, useEffect } from "react";
import { createRoot } from "react-dom/client";
const db = connect({ url: "URL", database: "board", token: "board-token" });
function People() {
  useEffect(() => {
    db.set(`present/${db.id}`, true, { ephemeral: true });
    return () => void db.remove(`present/${db.id}`);
  }, []);
  return `${useWatch(db, "present/*", { count: true }).data} present`;
}
createRoot(document.getElementById("root")).render(element(StrictMode, null, element(People)));
</script>
"""
CACHED_PAGE = """
<link rel="icon" href="data:,">
<script type="module">
import { connect } from "nuntwist";
const open = () => connect({ url: "URL", database: "board", token: "board-token", persist: true });
const stop = open().watch("cached", () => {
  stop();
  open().watch("cached", (_, __, ___, { fromCache }) => {
    if (fromCache) document.body.textContent = "from the cache";
  });
});
</script>
"""

TYPING_PAGE = """
<link rel="icon" href="data:,">
<script>
let socket, held;
const { send } = WebSocket.prototype;
WebSocket.prototype.send = function (text) {
  socket = this;
  if (held && JSON.parse(text).method === "watch") held.push(text);
  else send.call(this, text);
};
function reconnectAndHoldWatches() {
  held = [];
  socket.close();
}
function release() {
  for (const text of held) send.call(socket, text);
  held = undefined;
}
</script>
<script type="module" src="./typing.jsx"></script>
"""
ACTIVITY_PAGE = """
<link rel="icon" href="data:,">
<script type="module" src="./activity.jsx"></script>
"""

Page = Any
Open = Callable[[str], Page]


def url_of(node: Process) -> str:
    host, port = node.address("HTTP")
    return f"http://{host}:{port}"


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create and build a project with the packed package."""
    project = tmp_path_factory.mktemp("package") / "project"
    assert nun_db("init", "--template", "react", str(project)).returncode == 0
    link_packages(project)
    # The guide to the client passes this output to npm install.
    assert python(project, "-m", "nuntwist.cli", "pack").strip() == add_nuntwist(project)
    run(project, "npm", "run", "build")
    return project


@pytest.fixture(scope="module", params=["18", "19"])
def react(request: pytest.FixtureRequest, project: Path) -> Path:
    """A directory, named after a major version of React, whose scripts import that version.

    18 is the oldest version that the hooks support. The template has the newest one.
    """
    directory = project / str(request.param)
    directory.mkdir()
    if request.param == "18":
        (directory / "package.json").write_text('{"type": "module"}')
        # Copy the packages, because a symlinked package would import the React beside its target.
        for name in ("react-18", "react-dom-18", "nuntwist"):
            copy = directory / "node_modules" / name.removesuffix("-18")
            shutil.copytree(project / "node_modules" / name, copy)
    return directory


@contextmanager
def started(directory: Path, **variables: str) -> Iterator[Process]:
    """A node with the databases of the tests."""
    with Process(directory, variables=variables) as node:
        for name in ("board", "limited"):
            node.create(name, f"{name}-token")
        create_with_rules(node, "rooms", ROOMS)
        node.admin("use-db limited limited-token", "set-permissions all rwixl shown/*|rl fixed/*")
        yield node


@pytest.fixture(scope="module")
def node(project: Path) -> Iterator[Process]:
    with started(project.parent / "node", NUN_APP=str(project)) as node:
        yield node


@pytest.fixture(scope="module")
def guide(project: Path, node: Process) -> Path:
    """A directory with the examples of the guide, each in the file that its first line names."""
    guide = project / "guide"
    guide.mkdir()
    for code in blocks(ROOT / "docs/guide/react.md", "tsx"):
        name = code.partition("\n")[0].removeprefix("// ")
        settings = f'{{ url: "{url_of(node)}", database: "shopping" }}'
        (guide / name).write_text(code.replace('{ database: "app" }', settings))
    (guide / "index.html").write_text(GUIDE_PAGE)
    return guide


@pytest.fixture
def dev_server(project: Path, guide: Path) -> Iterator[str]:
    """The address of Vite's dev server, which serves the guide below ``/guide/``."""
    (port,) = free_ports(1)
    command = ["node_modules/.bin/vite", "--host", "127.0.0.1", "--port", str(port), "--strictPort"]
    with subprocess.Popen(
        command, cwd=project, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as vite:
        try:
            assert vite.stdout is not None
            assert any(b"Local" in line for line in vite.stdout)
            yield f"http://localhost:{port}"
            bundled = (project / "node_modules/.vite/deps/_metadata.json").read_text()
            assert "/18/node_modules/" not in bundled
        finally:
            vite.kill()


@pytest.fixture
def open_page(browser: Any) -> Iterator[Open]:
    """Yield a function that opens a page. At the end, assert that no page reported an error."""
    context = browser.new_context()
    context.set_default_timeout(SECONDS * 1000)
    errors: list[str] = []
    context.on("weberror", lambda error: errors.append(str(error.error)))
    context.on("console", lambda line: errors.append(line.text) if line.type == "error" else None)

    def open_page(url: str) -> Page:
        page = context.new_page()
        page.goto(url)
        return page

    yield open_page
    context.close()
    assert errors == []


def run_script(directory: Path, node: Process, name: str) -> None:
    shutil.copy(Path(__file__).with_name(name), directory)
    variables = {"NUNTWIST_URL": url_of(node), "NUNTWIST_AUTH": f"auth {USER} {PASSWORD}"}
    run(directory, "node", "--test", name, **variables)


def test_the_javascript_tests_of_the_react_hooks_pass(react: Path) -> None:
    with started(react / "node") as node:
        run_script(react, node, "react.test.mjs")


def test_the_javascript_tests_of_query_functions_pass(project: Path, tmp_path: Path) -> None:
    with spending_node(tmp_path) as node:
        run_script(project, node, "calls.test.mjs")


def test_the_javascript_tests_of_the_tanstack_collection_pass(project: Path, node: Process) -> None:
    run_script(project, node, "tanstack.test.mjs")


def test_typing_into_the_middle_of_a_watched_text_keeps_the_caret_in_place(
    project: Path, react: Path, node: Process, open_page: Open
) -> None:
    shutil.copy(Path(__file__).with_name("typing.jsx"), react)
    (react / "index.html").write_text(TYPING_PAGE)
    (react / "vite.config.js").write_text("export default {};")
    # Build with NODE_ENV=development, because React's StrictMode has no effect in production.
    options = ["--base", "./", "--outDir", str(project / "public" / react.name)]
    try:
        run(react, f"{project}/node_modules/.bin/vite", "build", *options, NODE_ENV="development")
    finally:
        # The dev server of other tests scans every page of the project for imports, and uses the
        # first copy of a package that it finds. With this page it would mix React 18 and React 19.
        (react / "index.html").unlink()
    page = open_page(f"{url_of(node)}/{react.name}/index.html?url={url_of(node)}")
    expect(page.locator("input")).to_have_count(9)
    assert page.title().startswith(f"{react.name}.")

    def type_everywhere(place: int, text: str, expected: str) -> None:
        for field in page.locator("input").all():
            field.focus()
            field.evaluate("(field, place) => field.setSelectionRange(place, place)", place)
            page.keyboard.type(text)
            assert field.input_value() == expected, field.get_attribute("name")

    type_everywhere(1, "bc", "abcd")
    page.wait_for_function("db.pending === 0")
    # After a reconnect, the client delays all watch callbacks until every watch has its response.
    # Hold the watches back, and check that typing still works meanwhile.
    page.evaluate("reconnectAndHoldWatches()")
    page.wait_for_function("held.length > 0")
    type_everywhere(2, "12", "ab12cd")
    page.evaluate("release()")
    page.wait_for_function("db.pending === 0")
    stored = page.evaluate("db.query('typing/*').then(({ entries }) => [...entries.values()])")
    assert stored == [{"text": "ab12cd"}] * 9


def test_no_frame_of_a_revealed_page_shows_the_data_of_the_previous_user(
    project: Path, node: Process, open_page: Open, tmp_path: Path
) -> None:
    (project / "activity").mkdir()
    shutil.copy(Path(__file__).with_name("activity.jsx"), project / "activity")
    (project / "activity/index.html").write_text(ACTIVITY_PAGE)
    options = ["--base=./", "--outDir=../public/activity"]
    run(project, "node_modules/.bin/vite", "build", "activity", *options, NODE_ENV="development")
    with spending_node(tmp_path) as spending:
        page = open_page(f"{url_of(node)}/activity/index.html?url={url_of(spending)}")
        outdated = page.evaluate("revealToAnotherUser()")
        page.close()
    assert outdated == []


def test_the_guide_and_the_bindings_pass_the_type_check(project: Path, guide: Path) -> None:
    (guide / "types.ts").write_text(TYPES)
    # Copy the package out of node_modules, because TypeScript does not check JavaScript there.
    shutil.copytree(project / "node_modules" / "nuntwist", project / "source")
    configuration = {
        "extends": "./tsconfig.json",
        "compilerOptions": {"allowJs": True, "checkJs": True, "skipLibCheck": False},
        "include": ["guide"],
        "files": ["source/bindings/react.js", "source/bindings/tanstack.js"],
    }
    (project / "tsconfig.guide.json").write_text(json.dumps(configuration))
    run(project, "node_modules/.bin/tsc", "--project", "tsconfig.guide.json")


def test_the_guides_connection_does_nothing_on_a_server(guide: Path) -> None:
    script = (guide / "browser-db.ts").read_text() + "console.log(db);"
    assert run(guide, "node", "--input-type=module", "--eval", script, NO_COLOR="1") == "null\n"


def test_the_guide_runs_on_the_dev_server(node: Process, dev_server: str, open_page: Open) -> None:
    rules = block(ROOT / "docs/guide/react.md", "toml", "Write the rules")
    create_with_rules(node, "shopping", rules)
    page = open_page(f"{dev_server}/guide/")
    expect(page.locator("p")).to_have_text(["online: 1 of 1 cards. milk"])
    page.get_by_role("button", name="milk: 0").click()
    expect(page.get_by_role("button")).to_have_text(["milk: 1", "Ann has bought milk"])
    page.get_by_role("textbox").fill("tea")
    stored = page.evaluate("import('/guide/db.ts').then(({ db }) => db.get('cards/1'))")
    assert stored["text"] == "tea"
    page.get_by_role("button", name="Ann has bought tea").click()
    expect(page.locator("#root")).to_have_text("online: 0 of 0 cards.")


def test_presence_from_an_effect_lasts_until_its_tab_is_closed(
    project: Path, node: Process, dev_server: str, open_page: Open
) -> None:
    """On the dev server, React's StrictMode sets the key, removes it and sets it again."""
    (project / "presence.html").write_text(PRESENCE_PAGE.replace("URL", url_of(node)))
    staying = open_page(f"{dev_server}/presence.html")
    leaving = open_page(f"{dev_server}/presence.html")
    expect(staying.locator("#root")).to_have_text("2 present")
    leaving.close()
    expect(staying.locator("#root")).to_have_text("1 present")


def test_the_cache_is_loaded_on_the_dev_server_and_in_a_build(
    project: Path, node: Process, dev_server: str, open_page: Open
) -> None:
    (project / "cached").mkdir()
    (project / "cached/index.html").write_text(CACHED_PAGE.replace("URL", url_of(node)))
    run(
        project,
        "node_modules/.bin/vite",
        "build",
        "cached",
        "--base=./",
        "--outDir=../public/cached",
    )
    for url in (f"{dev_server}/cached/", f"{url_of(node)}/cached/"):
        expect(open_page(url).locator("body")).to_have_text("from the cache")
