"""In Chromium, a page that is offline shows its own writes, and asks before it loses one."""

import re
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from nuntwist.client import connect
from tests.support.browsers.browser import SECONDS, expect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.notes import submit
from tests.support.browsers.stored import wait_until_stored
from tests.support.npm import build_react_template
from tests.support.processes.command_line import nun_db
from tests.support.processes.dev import Dev
from tests.support.processes.fault_proxy import FaultProxy

OLD_NOTES = [f"old {number}" for number in reversed(range(30))]


@pytest.fixture(scope="module", params=["plain", "react"])
def dev(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    """A running template with more notes than its page shows at first."""
    project = tmp_path_factory.mktemp("template") / "project"
    if request.param == "react":
        build_react_template(project)
        (project / "vite.config.ts").unlink()  # The node serves the build, so Vite need not run.
    else:
        assert nun_db("init", str(project)).returncode == 0
    with Dev(project) as dev:
        (token,) = re.findall(r"for back ends: (\S+)", dev.printed())
        with connect(dev.url, "app", token=token) as db:
            for at, text in enumerate(reversed(OLD_NOTES)):
                db.set(f"notes/{at}", {"text": text, "author": "another", "at": at})
        yield dev


@pytest.fixture
def page(browser: Any) -> Iterator[Any]:
    with browser.new_context() as context:
        context.set_default_timeout(SECONDS * 1000)
        yield context.new_page()


@pytest.mark.sample(1)
def test_a_new_note_is_shown_while_older_notes_cannot_load(page: Any, dev: Dev) -> None:
    notes = page.get_by_role("listitem")
    with closing(FaultProxy(dev.port)) as network:
        page.goto(network.url)
        expect(notes).to_have_text(OLD_NOTES[:20])
        network.switch("refuses")
        page.get_by_role("button", name="Show older notes").click()
        submit(page, "A new note", "new")
        expect(notes).to_have_text(["new", *OLD_NOTES[:21]])
        network.switch("open")
        page.evaluate("dispatchEvent(new Event('online'))")
        expect(notes).to_have_text(["new", *OLD_NOTES])


@pytest.mark.parametrize("dev", ["plain"], indirect=True)
def test_the_browser_asks_before_it_leaves_a_pending_update(page: Any, dev: Dev) -> None:
    page.goto(dev.url)
    # A browser asks only after the user has interacted with the page.
    page.get_by_role("heading").first.click()
    page.evaluate("""async () => {
        const { connect } = await import("/nuntwist.js");
        window.db = connect({ database: "app" });
        db.update("die", () => new Promise(() => {}));
    }""")
    with page.expect_event("dialog") as asked:
        page.evaluate("void setTimeout(() => location.reload())")
    assert asked.value.type == "beforeunload"
    asked.value.dismiss()
    page.evaluate("db.close()")
    page.on("dialog", lambda dialog: dialog.dismiss())
    page.reload()
    assert page.evaluate("window.db") is None


@pytest.mark.parametrize("dev", ["plain"], indirect=True)
def test_with_the_cache_a_larger_limit_takes_back_no_write(page: Any, dev: Dev) -> None:
    with closing(FaultProxy(dev.port)) as network:
        page.goto(f"{network.url}/style.css")
        page.evaluate("""async () => {
            const { connect } = await import("/nuntwist.js");
            window.db = connect({ database: "app", persist: true });
            await db.ready;
            let stop;
            window.show = (limit) => {
                stop?.();
                window.seen = [];
                const record = (rows) => seen.push([...rows.values()].map(({ text }) => text));
                stop = db.watch("notes/*", { order_by: "at", reverse: true, limit }, record);
            };
            show(5);
        }""")
        page.wait_for_function("seen.length")
        notes = page.evaluate("seen[0]")
        wait_until_stored(page, "cache", notes[4])
        page.evaluate("show(2)")
        page.wait_for_function("seen.length")
        # A transaction holds up the cache until the node has responded to the write.
        page.evaluate("""async () => {
            const { name } = (await indexedDB.databases()).find(({ name }) => /cache/.test(name));
            const opening = indexedDB.open(name);
            await new Promise((resolve) => (opening.onsuccess = resolve));
            const stores = [...opening.result.objectStoreNames];
            const store = opening.result.transaction(stores, "readwrite").objectStore(stores[0]);
            const hold = () => window.isFree || (store.count().onsuccess = hold);
            hold();
            window.key = db.newKey("notes/");
            db.set(key, { text: "new" });
            show(3);
            db.get("die").then(() => (window.isFree = true));
        }""")
        page.wait_for_function("!db.pending && seen.at(-1)?.length === 3")
        assert {tuple(rows) for rows in page.evaluate("seen")} == {("new", *notes[:2])}

        network.switch("refuses")
        page.wait_for_function("db.status === 'offline'")
        page.evaluate("show(5)")
        page.wait_for_function("seen.length")
        assert page.evaluate("seen") == [["new", *notes[:4]]]
        network.switch("open")
        page.evaluate("dispatchEvent(new Event('online')), db.remove(key)")
        assert page.evaluate("seen.at(-1)") == notes
