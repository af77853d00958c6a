"""In Chromium, a page that is offline shows its own writes, and asks before it loses one."""

from __future__ import annotations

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
