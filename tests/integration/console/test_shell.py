"""The console's sign-in, first visit and security policy, in Chromium."""

import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.console import Console, check_accessible
from tests.support.browsers.console import console as console  # a fixture
from tests.support.browsers.console import node as node  # a fixture
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import (
    NO_CREDENTIALS,
    PASSWORD,
    USER,
    Process,
    clean_environment,
    local_password,
    wait_until,
)


def test_a_first_visit_creates_a_database_and_shows_working_examples(
    console: Console, start: Start
) -> None:
    console.node = start()
    page = console.open()
    expect(page.get_by_role("heading", level=1)).to_have_text("Welcome to nuntwist")
    check_accessible(page)
    page.get_by_label("Name").fill("notes")
    page.keyboard.press("Enter")
    expect(page.get_by_text("Save its token now")).to_be_visible()
    check_accessible(page)
    script, python, curl = page.locator("pre").all_inner_texts()
    for command in ([sys.executable, "-c", python], ["sh", "-c", curl]):
        subprocess.run(command, check=True, timeout=60, env=clean_environment(no_proxy="*"))
    assert "token" not in script
    visitor: Any = console.context.new_page()
    visitor.goto(console.url.replace("console", "nuntwist.d.ts"))
    visitor.set_content(script)
    for language in ("JavaScript", "Python", "curl"):
        expect(visitor.locator("pre")).to_contain_text(f"Hello from {language}")
    page.get_by_role("link", name="Databases").click()
    expect(page.get_by_role("row").last).to_contain_text("Rules")
    page.get_by_role("button", name="New database").click()
    page.get_by_label("Name").fill("notes")
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("exists")
    check_accessible(page)


def test_a_mistyped_password_can_be_corrected_and_no_password_is_stored(console: Console) -> None:
    console.node.create("kept")
    page = console.context.new_page()
    page.goto(f"{console.url}#/connect?db=kept")
    page.get_by_label("Admin name").fill(USER)
    page.get_by_label("Password").fill("wrong")
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_have_text("The name or the password is wrong.")
    check_accessible(page)
    page.keyboard.type(PASSWORD)
    page.keyboard.press("Enter")
    expect(page).to_have_title("Connect · kept · nuntwist")
    page.get_by_role("button", name="Switch between light and dark").click()
    page.reload()
    expect(page.get_by_label("Password")).to_have_value("")
    expect(page.locator("html")).to_have_css("color-scheme", "dark")
    saved = page.evaluate("[{ ...localStorage }, { ...sessionStorage }, document.cookie]")
    assert saved == [{"nuntwist console theme": "dark"}, {}, ""]
    assert page.url == f"{console.url}#/connect?db=kept"


def test_a_link_with_the_local_password_signs_in(browser: Any, tmp_path: Path) -> None:
    with Process(tmp_path, variables=NO_CREDENTIALS) as node:
        console = Console(browser, node)
        page = console.context.new_page()
        # The second time, the link only changes the fragment of a page that shows the form.
        for _ in range(2):
            page.goto(f"{console.url}#password={local_password()}")
            # Two clicks could follow each other so fast that they count as a double click.
            page.get_by_role("button", name="Sign out").press("Enter")
            expect(page.get_by_text("~/.config/nuntwist/password")).to_be_visible()
            assert local_password() not in page.url
        console.context.close()
        assert console.complaints == []


def test_signing_out_leaves_nothing_on_the_page(console: Console) -> None:
    console.node.create("private")
    page = console.open("databases")
    expect(page.get_by_role("link", name="private")).to_be_visible()
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_label("Password")).to_have_value("")
    assert "private" not in page.content()


def test_the_content_security_policy_blocks_inner_html_and_other_origins(console: Console) -> None:
    page = console.open()
    markup = "() => { try { document.body.innerHTML = '<b>' } catch (error) { return error.name } }"
    assert page.evaluate(markup) == "TypeError"
    elsewhere = console.url.replace("127.0.0.1", "localhost")
    send = "url => fetch(url, { mode: 'no-cors' }).then(() => 'sent', () => 'blocked')"
    assert page.evaluate(send, elsewhere) == "blocked"
    assert any("Content Security Policy" in text for text in console.complaints)
    console.complaints.clear()


def test_writes_that_another_page_has_left_are_not_sent_as_the_admin(console: Console) -> None:
    console.node.create("planted")
    page = console.context.new_page()
    # Pages of the public directory share the browser's storage with the console, so such a page
    # could forge an admin's write in the outbox (the stored queue of unsent writes). This page
    # simulates the forgery by using the admin's password and never sending the write.
    other = console.url.replace("console", "nuntwist.d.ts")
    page.goto(other)
    as_admin = """async ([user, token, plants]) => {
        const { connect } = await import("/nuntwist.js");
        const db = connect({ url: location.origin, database: "planted", user, token });
        await db.ready;
        if (!plants) return db.get("forged");
        WebSocket.prototype.send = () => {};
        db.set("forged", 1);
    }"""
    count_stored = """async () => {
        const resultOf = (request) => new Promise((resolve) => {
            request.onsuccess = () => resolve(request.result);
        });
        const database = await resultOf(indexedDB.open("nuntwist outbox"));
        return resultOf(database.transaction("writes").objectStore("writes").count());
    }"""
    count_locks = "async () => (await navigator.locks.query()).held.length"
    page.evaluate(as_admin, [USER, PASSWORD, True])
    # A busy browser may end a page before it has stored a write, and may release its lock late.
    wait_until(lambda: page.evaluate(count_stored) > 0, "the stored write")
    page.reload()
    wait_until(lambda: page.evaluate(count_locks) == 0, "the release of the write")
    console.open("data?db=planted", page)
    expect(page.locator(".footer")).to_contain_text("key")
    assert "<Empty>" in console.node.post("use-db planted tok; get forged")
    # Show that the write was really stored: a client with an outbox adopts and sends it.
    page.goto(other)
    assert page.evaluate(as_admin, [USER, PASSWORD, False]) == 1
