"""The code of the guide to Vue and Svelte, run by ``nun-db dev`` and opened in Chromium.

One project has the files of both frameworks, and a page for each of them.
"""

import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.browsers.browser import SECONDS, expect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.documents import ROOT, block, blocks
from tests.support.npm import add_nuntwist, link_packages
from tests.support.processes.dev import Dev

GUIDE = ROOT / "docs/guide/vue-and-svelte.md"
RULES = block(GUIDE, "toml", "Create the project")

VITE_CONFIG = """
import { svelte } from "@sveltejs/vite-plugin-svelte";
import vue from "@vitejs/plugin-vue";
export default { plugins: [vue(), svelte()] };
"""
PAGE = """
<link rel="icon" href="data:,">
<div id="app"></div>
<script>
const methods = [];
let socket;
const { send } = WebSocket.prototype;
WebSocket.prototype.send = function (text) {
  const { method } = JSON.parse(text);
  // Vite has a WebSocket too, whose messages have no method.
  if (method) {
    methods.push(method);
    socket = this;
  }
  send.call(this, text);
};
</script>
<script type="module">
import App from "/src/App.FRAMEWORK";
import Loop from "/src/Loop.FRAMEWORK";
import { db } from "/src/db.js";
MOUNT
show(App);
Object.assign(window, { db, showLoop: () => void show(Loop) });
</script>
"""
MOUNT = {
    "vue": """
        import { createApp } from "vue";
        const show = (component) =>
          createApp(component).mount(app.appendChild(document.createElement("div")));
    """,
    "svelte": """
        import { mount } from "svelte";
        const show = (component) => mount(component, { target: app });
    """,
}
LOOP_COMPONENT = {
    "vue": """
        <script setup>
        import { ref, watch } from "vue";
        import { db } from "./db.js";
        const key = "items/loop/1";
        EXAMPLE
        </script>
        <template><p /></template>
    """,
    "svelte": """
        <script>
        import { db } from "./db.js";
        const key = "items/loop/1";
        EXAMPLE
        </script>
    """,
}
START_LOOP = """async () => {
  await db.set("items/loop/1", { text: "milk" });
  const { set } = db;
  window.writes = 0;
  // Cut the loop after ten writes, because it could freeze the page.
  db.set = (key, value) => ++writes <= 10 && set(key, value);
  showLoop();
}"""


class Visitor:
    """The guide's page in a browser context of its own."""

    def __init__(self, page: Any) -> None:
        self.page = page
        self.items = page.get_by_label("Item")
        self.add_button = page.get_by_role("button", name="Add an item")

    def choose(self, name: str) -> None:
        self.page.get_by_label("List").select_option(label=name)

    def sent(self, *methods: str) -> list[str]:
        """Return those of these methods that the page has requested, in order."""
        # A few round trips give the page time to react to the responses to its earlier requests.
        for _ in range(3):
            self.page.evaluate("db.count('items/none/*')")
        return [method for method in self.page.evaluate("methods") if method in methods]


Visit = Callable[[], Visitor]


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A project with the examples of the guide, each in the file that its first line names."""
    project = tmp_path_factory.mktemp("shopping")
    source = project / "src"
    source.mkdir()
    for code in blocks(GUIDE, "(?:js|vue|svelte)"):
        if wrong := re.match(r"// Wrong: this (\w+)", code):
            framework = wrong[1].lower()
            component = LOOP_COMPONENT[framework].replace("EXAMPLE", code)
            (source / f"Loop.{framework}").write_text(component)
        else:
            (source / code.split()[1]).write_text(code)
    for framework, mount in MOUNT.items():
        page = PAGE.replace("FRAMEWORK", framework).replace("MOUNT", mount)
        (project / f"{framework}.html").write_text(page)
    (project / "vite.config.js").write_text(VITE_CONFIG)
    (project / "package.json").write_text('{"type": "module"}')
    (project / "rules.toml").write_text(RULES)
    link_packages(project)
    add_nuntwist(project)
    return project


@pytest.fixture(scope="module")
def vite_url(project: Path) -> Iterator[str]:
    with Dev(project) as dev:
        dev.wait_for(r"Local.*\n")
        uncolored = re.sub(r"\x1b\[\d+m", "", dev.printed())
        yield re.findall(r"Local: +(\S+)", uncolored)[0]


@pytest.fixture(params=["vue", "svelte"])
def visit(request: pytest.FixtureRequest, browser: Any, vite_url: str) -> Iterator[Visit]:
    """Yield a function that opens the page as a new user. No page may log an error or a warning."""
    contexts = []
    complaints: list[str] = []

    def record(line: Any) -> None:
        if line.type in ("error", "warning"):
            complaints.append(line.text)

    def visit() -> Visitor:
        context = browser.new_context()
        contexts.append(context)
        context.set_default_timeout(SECONDS * 1000)
        context.on("weberror", lambda error: complaints.append(str(error.error)))
        context.on("console", record)
        visitor = Visitor(context.new_page())
        visitor.page.goto(f"{vite_url}{request.param}.html")
        expect(visitor.add_button).to_be_visible()
        return visitor

    yield visit
    for context in contexts:
        context.close()
    assert complaints == []


def test_two_users_share_a_list_and_only_the_wrong_way_of_saving_loops(visit: Visit) -> None:
    ann = visit()
    ben = visit()
    assert ann.page.evaluate("db.user") != ben.page.evaluate("db.user")
    ann.add_button.click()
    ann.items.press_sequentially("mk")
    expect(ben.items).to_have_value("mk")
    ben.items.press("Home")
    ben.items.press("ArrowRight")
    # The second letter is in the right place only if the first one has not moved the caret.
    ben.page.keyboard.type("il")
    expect(ann.items).to_have_value("milk")
    assert ann.sent("set", "merge") == ["set", "merge", "merge"]
    assert ben.sent("set", "merge") == ["merge", "merge"]
    ann.page.evaluate("db.removeMatching('items/groceries/*')")
    expect(ben.items).to_have_count(0)

    ann.page.evaluate(START_LOOP)
    ann.page.wait_for_function("writes > 10")


def test_a_watch_ends_when_the_prop_changes_and_when_the_component_is_removed(visit: Visit) -> None:
    ann = visit()
    ann.page.evaluate("db.set('items/hardware/1', { text: 'nails' })")
    ann.choose("hardware")
    expect(ann.items).to_have_value("nails")
    ann.choose("no list")
    expect(ann.add_button).to_have_count(0)
    assert ann.sent("watch", "unwatch") == ["watch", "unwatch"] * 2

    # While the new watch has no response, the previous list must not be shown.
    ann.choose("groceries")
    expect(ann.add_button).to_be_visible()
    ann.page.evaluate("() => { socket.send = () => {}; }")
    ann.choose("hardware")
    expect(ann.page.get_by_text("Loading...")).to_be_visible()


def test_the_page_shows_a_refusal_and_both_components_show_each_status(
    project: Path, visit: Visit
) -> None:
    ann = visit()
    rules = project / "rules.toml"
    rules.write_text(RULES.replace('list = "anyone"\n', ""))
    try:
        expect(ann.page.get_by_role("alert")).to_contain_text("the rules do not allow list")
        expect(ann.add_button).to_have_count(0)
    finally:
        rules.write_text(RULES)
    expect(ann.add_button).to_be_visible()

    statuses = ann.page.get_by_role("status")
    expect(statuses).to_have_text(["online"] * 2)
    # The client reconnects at once, so let the page itself look for the status in between.
    ann.page.evaluate("""() => {
      new MutationObserver(() => {
        const shown = [...document.querySelectorAll("[role=status]")];
        window.wasOffline ||= shown.every((status) => status.textContent === "offline");
      }).observe(app, { subtree: true, childList: true, characterData: true });
      socket.close();
    }""")
    ann.page.wait_for_function("window.wasOffline")
    expect(statuses).to_have_text(["online"] * 2)
    ann.page.evaluate("async () => (await import('/src/db.js')).db.close()")
    expect(statuses).to_have_text(["closed"] * 2)
