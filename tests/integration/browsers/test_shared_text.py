"""The example page of docs/guide/shared-text.md, tested with restores and a failover."""

from contextlib import closing
from pathlib import Path

import pytest

from nuntwist.client import Admin
from tests.support.browsers.webdriver import Browser, Tab, in_one_browser
from tests.support.documents import ROOT, block
from tests.support.npm import add_nuntwist, link_packages, run
from tests.support.processes.command_line import nun_db, url
from tests.support.processes.fault_proxy import FaultProxy
from tests.support.processes.harness import PASSWORD, USER, Process
from tests.support.processes.replica_set import Nodes
from tests.support.processes.wire import create_with_rules

GUIDE = ROOT / "docs/guide/shared-text.md"
RULES = block(GUIDE, "toml", "Write the rules")
PAGE = """
<link rel="icon" href="data:,">
<script type="module">
import * as note from "./note.ts";
Object.assign(window, note, { text: note.doc.getText("text"), errors: [], syncs: [] });
provider.on("error", ({ kind }) => errors.push(kind));
provider.on("sync", (synced) => syncs.push(synced));
</script>
"""


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Build the page, which reads the addresses of the nodes from its query string."""
    project = tmp_path_factory.mktemp("shared-text")
    (project / "package.json").write_text('{"type": "module"}')
    link_packages(project)
    add_nuntwist(project)
    addresses = "location.search.slice(1).split(',')"
    example = block(GUIDE, "ts", "Connect a document")
    source = example.replace('"app"', f'"notes", url: {addresses}')
    handler = block(GUIDE, "ts", "After a restore")
    (project / "note.ts").write_text(f"{source}\nexport function handleLosses() {{\n{handler}}}")
    (project / "index.html").write_text(PAGE)
    run(project, "node_modules/.bin/vite", "build", "--assetsDir=.")
    return {file.name: file.read_text() for file in (project / "dist").iterdir()}


def administer(node: Process, *words: str) -> None:
    ended = nun_db("--host", url(node), *words, NUN_USER=USER, NUN_PWD=PASSWORD)
    assert ended.returncode == 0, ended


def append(tab: Tab, text: str) -> None:
    tab.run("text.insert(text.length, args[0])", text)


def expect_synced(tab: Tab, text: str) -> None:
    tab.wait_for("provider.synced && text.toString() === args[0]", text)


def expect_loss(tab: Tab) -> None:
    assert tab.wait_for("errors.join()") == "updates_lost"
    assert not tab.evaluate("provider.synced")


def asks_before_leaving(tab: Tab) -> bool:
    return tab.evaluate("!dispatchEvent(new Event('beforeunload', { cancelable: true }))")


@in_one_browser
def test_updates_lost_in_a_restore_are_reported_and_resent_only_on_request(
    any_browser: Browser, files: dict[str, str], tmp_path: Path
) -> None:
    archive = str(tmp_path / "backup.nun")
    with Process(tmp_path) as node, closing(FaultProxy(node.address("HTTP")[1])) as network:
        create_with_rules(node, "notes", RULES)
        ann = any_browser.open(f"{any_browser.serve(files)}/index.html?{url(node)}")
        ben = any_browser.open(f"{any_browser.serve(files)}/index.html?{network.url}")
        expect_synced(ann, "")
        append(ann, "one")
        expect_synced(ben, "one")
        administer(node, "backup", "-d", "notes", archive)

        # Nothing has been typed since the backup, so this restore must not be reported as a loss.
        administer(node, "restore", "--force", archive)
        append(ann, " two")
        for tab in (ann, ben):
            expect_synced(tab, "one two")
            assert tab.evaluate("errors") == []

        network.switch("refuses")
        administer(node, "restore", "--force", archive)
        append(ann, " three")
        expect_loss(ann)
        append(ann, " four")
        assert asks_before_leaving(ann)

        # Ben was offline during the restore. The text that the restore discarded is still in his
        # cache, so he must detect the loss when he reconnects.
        ben.reload()
        ben.wait_for("text.toString() === 'one two'")
        network.switch("open")
        ben.run("dispatchEvent(new Event('online'))")
        expect_loss(ben)
        assert ben.evaluate("syncs") == []
        assert not asks_before_leaving(ben)
        append(ben, " discarded")
        assert asks_before_leaving(ben)
        ben.run("provider.destroy()")
        assert not asks_before_leaving(ben)
        ben.reload()
        expect_synced(ben, "one")

        ann.run("provider.resend()")
        assert not asks_before_leaving(ann)
        for tab in (ann, ben):
            expect_synced(tab, "one two three four")


HIDDEN_TAB = """
window.questions = 0;
window.confirm = () => !document.hidden && ++questions > 0;
Object.defineProperty(document, "hidden", { value: true, writable: true });
"""
TYPE_BEFORE_THE_REPORT = """
const timer = setInterval(() => {
  if (provider.synced) return;
  text.insert(text.length, " two");
  window.asked = !dispatchEvent(new Event("beforeunload", { cancelable: true }));
  if (asked || errors.length) clearInterval(timer);
  window.reportsWhenAsked = errors.length;
}, 100);
"""


@in_one_browser
def test_the_handler_of_the_guide_keeps_the_text_of_a_hidden_tab(
    any_browser: Browser, files: dict[str, str], tmp_path: Path
) -> None:
    archive = str(tmp_path / "backup.nun")
    with Process(tmp_path) as node:
        create_with_rules(node, "notes", RULES)
        tab = any_browser.open(f"{any_browser.serve(files)}/index.html?{url(node)}")
        expect_synced(tab, "")
        administer(node, "backup", "-d", "notes", archive)
        append(tab, "one")
        tab.run("provider.disconnect(); provider.connect()")
        expect_synced(tab, "one")
        tab.run(HIDDEN_TAB + TYPE_BEFORE_THE_REPORT + "handleLosses()")

        administer(node, "restore", "--force", archive)
        expect_loss(tab)
        assert tab.evaluate("[asked, reportsWhenAsked, questions]") == [True, 0, 0]

        text = tab.evaluate("text.toString()")
        tab.run("document.hidden = false; document.dispatchEvent(new Event('visibilitychange'))")
        expect_synced(tab, text)
        assert text.startswith("one two")
        assert tab.evaluate("questions") == 1


@in_one_browser
def test_a_failover_during_typing_loses_no_text(
    any_browser: Browser, files: dict[str, str], tmp_path: Path
) -> None:
    with Nodes(tmp_path) as nodes:
        primary = nodes.form()
        create_with_rules(nodes.processes[primary], "notes", RULES)
        nodes.wait_until_equal()
        addresses = ",".join(url(node) for node in nodes.processes)
        ben = any_browser.open(f"{any_browser.serve(files)}/index.html?{addresses}")
        ann = any_browser.open(f"{any_browser.serve(files)}/index.html?{addresses}")
        expect_synced(ann, "")
        ann.run("window.typing = setInterval(() => text.insert(0, 'x'), 50)")
        ben.wait_for("text.length")
        nodes.kill(primary)
        nodes.primary()
        typed = ann.run("clearInterval(typing); text.insert(0, '!'); return text.toString()")
        for tab in (ann, ben):
            expect_synced(tab, typed)
            assert "updates_lost" not in tab.evaluate("errors")


@pytest.mark.sample(3)
@pytest.mark.parametrize("state", ["open", "refuses"])
def test_the_last_keystrokes_survive_pagehide(
    any_browser: Browser, files: dict[str, str], tmp_path: Path, state: str
) -> None:
    with Process(tmp_path) as node, closing(FaultProxy(node.address("HTTP")[1])) as network:
        create_with_rules(node, "notes", RULES)
        tab = any_browser.open(f"{any_browser.serve(files)}/index.html?{network.url}")
        expect_synced(tab, "")
        if state == "refuses":
            network.switch("refuses")
            tab.wait_for("!provider.synced")
        tab.run("addEventListener('pagehide', () => text.insert(text.length, ' two'))")
        append(tab, "one")
        tab.reload()
        network.switch("open")
        expect_synced(tab, "one two")


@pytest.mark.sample(1)
def test_stored_edits_that_build_on_lost_updates_are_reported_without_a_cache(
    any_browser: Browser, files: dict[str, str], tmp_path: Path
) -> None:
    uncached = {name: text.replace("persist:!0", "persist:!1") for name, text in files.items()}
    assert uncached != files
    archive = str(tmp_path / "backup.nun")
    with Process(tmp_path) as node, closing(FaultProxy(node.address("HTTP")[1])) as network:
        create_with_rules(node, "notes", RULES)
        ann = any_browser.open(f"{any_browser.serve(uncached)}/index.html?{network.url}")
        expect_synced(ann, "")
        administer(node, "backup", "-d", "notes", archive)
        append(ann, "one")
        ann.run("provider.disconnect(); provider.connect()")
        expect_synced(ann, "one")
        network.switch("refuses")
        ann.wait_for("!provider.synced")
        append(ann, " two")
        administer(node, "restore", "--force", archive)
        ann.reload()
        network.switch("open")
        ann.run("dispatchEvent(new Event('online'))")
        expect_synced(ann, "")
        assert ann.wait_for("errors.join()") == "invalid"


@in_one_browser
def test_a_provider_waits_while_the_rules_have_no_anonymous_users(
    any_browser: Browser, files: dict[str, str], tmp_path: Path
) -> None:
    with Process(tmp_path) as node:
        create_with_rules(node, "notes", RULES)
        admin = Admin(url(node), USER, PASSWORD)
        ann = any_browser.open(f"{any_browser.serve(files)}/index.html?{url(node)}")
        expect_synced(ann, "")
        admin.set_rules("notes", '[keys."other"]\nread = "anyone"')
        ann.wait_for("errors.includes('unauthorized') && !provider.synced")
        append(ann, "one")
        admin.set_rules("notes", RULES)
        expect_synced(ann, "one")
        ben = any_browser.open(f"{any_browser.serve(files)}/index.html?{url(node)}")
        expect_synced(ben, "one")
        ben.wait_for("provider.awareness.getStates().has(args[0])", ann.evaluate("doc.clientID"))
