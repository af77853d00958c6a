"""The team chat of ``examples/chat``, built and used by three users in Chromium."""

import json
import os
import re
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from selenium.webdriver import Keys

from examples.gallery import starting_data
from nuntwist.client import Database, connect
from tests.support.browsers.browser import SECONDS, expect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.network import serving
from tests.support.browsers.notes import (
    expect_no_trace,
    expire_token,
    other_device,
    printed_codes,
    sign_in,
    sign_out_elsewhere,
)
from tests.support.browsers.stored import wait_until_stored
from tests.support.browsers.webdriver import Browser
from tests.support.browsers.webdriver import any_browser as any_browser  # a fixture
from tests.support.browsers.webdriver import start_browser as start_browser  # a fixture
from tests.support.documents import ROOT, block
from tests.support.memory_nodes.providers import jwk, token
from tests.support.npm import BUILT, WEB, install, run
from tests.support.processes.command_line import nun_db
from tests.support.processes.dev import Dev
from tests.support.processes.fault_proxy import FaultProxy
from tests.support.processes.harness import PASSWORD, USER, Process, wait_until
from tests.support.processes.wire import create_with_rules

EXAMPLES = ROOT / "examples"
RULES = (EXAMPLES / "chat/rules.toml").read_text()
Page = Any
Open = Callable[[str], Page]


@pytest.fixture(scope="module")
def public(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the gallery and the built chat, laid out as in the demo."""
    public = tmp_path_factory.mktemp("chat") / "examples"
    shutil.copytree(EXAMPLES, public, ignore=BUILT)
    # Copy the JavaScript client too, because the chat's lock file refers to it by a relative path.
    shutil.copytree(WEB, public.parent / "nuntwist/web")
    install(public / "chat")
    run(public / "chat", "npm", "run", "build")
    return public


@contextmanager
def started(
    directory: Path, public: Path, rules: str = RULES, **variables: str
) -> Iterator[tuple[int, Database]]:
    """Start a node with the data of the demo; yield its port, and a connection with the token."""
    variables |= {
        "NUN_APP": str(public / "chat"),
        "NUN_APP_DB": "chat",
        "NUN_PUBLIC_DIR": str(public),
    }
    with Process(directory, variables=variables) as node:
        create_with_rules(node, "chat", rules)
        port = node.address("HTTP")[1]
        with connect(f"http://127.0.0.1:{port}", "chat", token="chat-token") as db:
            db.set_many(dict(starting_data.team_chat()))
            yield port, db


@pytest.fixture
def open_page(browser: Any) -> Iterator[Open]:
    """Open each page in its own browser profile, and assert that none had an uncaught error."""
    errors: list[str] = []
    with ExitStack() as stack:

        def open_page(url: str) -> Page:
            context = stack.enter_context(browser.new_context())
            context.set_default_timeout(SECONDS * 1000)
            page = context.new_page()
            page.on("pageerror", lambda error: errors.append(str(error)))
            page.on("dialog", lambda dialog: dialog.accept())
            page.goto(url)
            return page

        yield open_page
    assert errors == []


def submit(page: Page, label: str, text: str) -> None:
    page.get_by_label(label, exact=True).fill(text)
    page.get_by_label(label, exact=True).press("Enter")


def click(place: Any, name: str) -> None:
    place.get_by_role("button", name=name, exact=True).click()


def follow(page: Page, name: str) -> None:
    page.get_by_role("link", name=name).click()


def join(page: Page, name: str) -> None:
    submit(page, "Your name", name)
    click(page, "Join the room")
    expect(page.get_by_role("log")).to_be_visible()


def message(page: Page, text: str) -> Any:
    return page.get_by_role("article").filter(has_text=text)


def act_on(row: Any, action: str) -> None:
    row.focus()
    click(row, action)


def expect_texts(pages: list[Page], texts: list[str]) -> None:
    for page in pages:
        expect(page.locator("article .body")).to_have_text(texts)


def delete_account(page: Page) -> None:
    follow(page, "Your account")
    click(page, "Delete my account")
    page.wait_for_url(lambda url: url.endswith("#"))
    expect(page.get_by_role("heading", name="Welcome to the team chat")).to_be_visible()


# -- the steps of the three users ------------------------------------------------------------------


def talk(ann: Page, ben: Page, cem: Page) -> None:
    follow(cem, "Your account")

    def is_seen_typing() -> bool:
        # Ben keeps typing, because the indicator disappears after a pause.
        ben.get_by_label("Message", exact=True).press("h")
        return bool(ann.locator(".typing").inner_text() == "Ben is typing…")

    wait_until(is_seen_typing, "Ann to see that Ben is typing")
    submit(ben, "Message", "<b>Helo</b>")
    expect(ann.locator(".typing")).to_be_empty()
    expect_texts([ann], ["<b>Helo</b>"])
    submit(ann, "Message", "Welcome")
    expect(cem.get_by_title("Unread messages")).to_have_text("2")
    submit(cem, "Your name", "Cemal")
    follow(cem, "Design")
    # The open room has no badge, so leave it to see that its messages were marked as read.
    wait_until_stored(cem, "cache", '"preview":"Ann: Welcome","unread":0')
    follow(cem, "Your account")
    expect(cem.get_by_role("link", name="Design")).to_have_text("DesignAnn: Welcome")
    follow(cem, "Design")

    act_on(message(ben, "Helo"), "Edit")
    editor = ben.get_by_label("Edited message")
    expect(editor).to_have_js_property("selectionStart", len("<b>Helo</b>"))
    submit(ben, "Edited message", "Hello")
    submit(cem, "Message", "Spam")
    expect(message(ben, "Spam").locator("b")).to_have_text("Cemal")
    expect(message(ben, "Spam").get_by_role("button")).to_have_count(0)
    expect(message(ann, "Spam").get_by_role("button", name="Edit")).to_have_count(0)
    act_on(message(ann, "Spam"), "Delete")
    expect_texts([ann, ben, cem], ["Hello (edited)", "Welcome"])


def expect_note(page: Page, text: str) -> None:
    # Remove the other users' carets first, because their names are part of the line's text.
    page.wait_for_function(
        """(text) => {
            const note = document.querySelector(".cm-content")?.cloneNode(true);
            note?.querySelectorAll(".cm-ySelectionCaret").forEach((caret) => caret.remove());
            return note?.textContent === text;
        }""",
        arg=text,
    )


def append_to_note(page: Page, text: str) -> None:
    page.get_by_label("Text of the note").press("ControlOrMeta+End")
    page.keyboard.insert_text(text)


def share_a_note(ann: Page, ben: Page, cem: Page) -> None:
    for page in (ann, ben, cem):
        follow(page, "Shared note")
    append_to_note(ann, "Agenda:")
    expect_note(ben, "Agenda:")
    expect(ben.locator(".cm-ySelectionInfo")).to_have_text("Ann")
    append_to_note(ben, " colours")
    for page in (ann, cem):
        expect_note(page, "Agenda: colours")


def reload_offline(ann: Page, cem: Page, db: Database, network: FaultProxy) -> None:
    for update in db.query("notes/*").values():
        if isinstance(update, str):
            wait_until_stored(cem, "cache", update)
    cem.evaluate("navigator.serviceWorker.ready.then(() => {})")
    network.switch("refuses")
    expect(cem.get_by_role("status")).to_contain_text("You are offline")
    submit(cem, "Message", "In a tunnel")
    wait_until_stored(cem, "outbox", "In a tunnel")
    cem.reload()
    expect(cem.get_by_role("link", name="Design")).to_be_visible()
    expect_note(cem, "Agenda: colours")
    append_to_note(cem, ", fonts")
    submit(cem, "Message", "Still there")
    submit(ann, "Message", "Cemal?")
    before = ["Hello (edited)", "Welcome"]
    expect_texts([cem], [*before, "In a tunnel Sending…", "Still there Sending…"])
    expect_texts([ann], [*before, "Cemal?"])
    network.switch("open")
    cem.evaluate("dispatchEvent(new Event('online'))")
    expect_texts([ann, cem], [*before, "Cemal?", "In a tunnel", "Still there"])
    expect_note(ann, "Agenda: colours, fonts")


def load_older_messages(ben: Page, db: Database, room: str) -> None:
    # Give every two messages the same timestamp, to check that paging neither skips nor repeats a
    # message when a page ends between the two.
    old = {f"messages/{room}/dara/{n:02}": {"text": f"old {n}", "at": n // 2} for n in range(70)}
    db.set_many(old)
    # The list is loaded to its end, so it grows by all of them. After a reload, it has one page.
    expect(ben.get_by_role("article")).to_have_count(75)
    ben.reload()
    for count in (30, 60):
        expect(ben.get_by_role("article")).to_have_count(count)
        click(ben, "Load older messages")
    expect(ben.get_by_text("This is the beginning of the room.")).to_be_attached()
    expect(message(ben, "old ").locator(".text")).to_have_text([f"old {n}" for n in range(70)])
    db.remove_matching(f"messages/{room}/dara/*")
    expect(ben.get_by_role("article")).to_have_count(5)


def remove_a_member(ann: Page, ben: Page, cem: Page, invitation: str) -> None:
    for page in (ann, ben):
        follow(page, "People")
    expect(ben.get_by_role("listitem")).to_have_count(3)
    expect(ben.get_by_role("button", name="Remove")).to_have_count(0)
    click(ann.get_by_role("listitem").filter(has_text="Ben"), "Promote")
    click(ben.get_by_role("listitem").filter(has_text="Cemal"), "Remove")
    expect(cem.get_by_role("heading", name="This room is private")).to_be_visible()
    expect(cem.get_by_role("link", name="Design")).to_have_count(0)
    cem.goto(cem.url.partition("#")[0] + "#" + invitation.partition("#")[2])
    cem.reload()
    expect(cem.get_by_role("heading", name="This room is private")).to_be_visible()
    click(ann.get_by_role("listitem").filter(has_text="Ben"), "Demote")
    expect(ben.get_by_role("listitem").filter(has_text="Ben")).to_contain_text("Member")


def delete_accounts(ann: Page, ben: Page, cem: Page, db: Database) -> None:
    users = {user["name"]: key.partition("/")[2] for key, user in db.query("users/*").items()}
    # Delete two special accounts: Cemal, who is no longer a member, and Ann, the only moderator.
    delete_account(cem)
    delete_account(ann)

    def mentions(name: str) -> bool:
        return users[name] in str(dict(db.query("*").items()))

    wait_until(lambda: not mentions("Cemal") and not mentions("Ann"), "their keys to go")
    assert mentions("Ben")
    expect_texts([ben], ["Hello (edited)"])
    expect(ben.get_by_role("listitem")).to_have_text(["Ben (you)Moderator"])
    follow(ben, "Shared note")
    expect_note(ben, "Agenda: colours, fonts")
    submit(ann, "Your name", "Anna")
    wait_until(lambda: {"name": "Anna"} in db.query("users/*").values(), "the new name")
    assert db.get(f"users/{users['Ann']}") is None
    follow(ben, "People")
    click(ben, "Leave the room")
    expect(ben.get_by_role("link", name="Design")).to_have_count(0)


# -- the tests -------------------------------------------------------------------------------------


def test_three_users_chat_share_a_note_go_offline_and_delete_their_accounts(
    public: Path, open_page: Open, tmp_path: Path
) -> None:
    with started(tmp_path, public) as (port, db), closing(FaultProxy(port)) as network:
        url = f"http://127.0.0.1:{port}"
        ann = open_page(f"{url}/chat/public/")
        submit(ann, "Your name", "Ann")
        submit(ann, "New room", "Design")
        follow(ann, "People")
        click(ann, "Create a link")
        invitation = ann.get_by_label("Link of the invitation").input_value()
        ben, cem = open_page(invitation), open_page(invitation.replace(url, network.url))
        join(ben, "Ben")
        join(cem, "Cem")
        talk(ann, ben, cem)
        share_a_note(ann, ben, cem)
        reload_offline(ann, cem, db, network)
        load_older_messages(ben, db, ben.url.partition("room=")[2].partition("&")[0])
        remove_a_member(ann, ben, cem, invitation)
        delete_accounts(ann, ben, cem, db)


def test_older_messages_show_edits_and_deletions_offline(
    public: Path, open_page: Open, tmp_path: Path
) -> None:
    with started(tmp_path, public) as (port, db), closing(FaultProxy(port)) as network:
        ann = open_page(f"{network.url}/chat/public/")
        submit(ann, "Your name", "Ann")
        submit(ann, "New room", "Design")
        submit(ann, "Message", "newest")
        room = ann.url.partition("room=")[2].partition("&")[0]
        wait_until(lambda: db.count(f"messages/{room}/*"), "the first message")
        (key,) = db.query(f"messages/{room}/*")
        db.set_many({f"{key}{n:02}": {"text": f"old {n:02}", "at": n} for n in range(32)})
        old = [f"old {n:02}" for n in range(32)]
        expect_texts([ann], [*old, "newest"])
        network.switch("refuses")
        expect(ann.get_by_role("status")).to_contain_text("You are offline")
        act_on(message(ann, "old 00"), "Edit")
        submit(ann, "Edited message", "changed")
        # The second of these is the oldest row of the live query, which the pages have too.
        for text in ("old 01", "old 03"):
            act_on(message(ann, text), "Delete")
        rest = ["old 02", *old[4:], "newest"]
        expect_texts([ann], ["changed (edited) Sending…", *rest])
        network.switch("open")
        ann.evaluate("dispatchEvent(new Event('online'))")
        expect_texts([ann], ["changed (edited)", *rest])


def test_hostile_note_updates_and_messages_do_not_break_the_page(
    public: Path, open_page: Open, tmp_path: Path
) -> None:
    with started(tmp_path, public) as (port, db):
        ann = open_page(f"http://127.0.0.1:{port}/chat/public/")
        submit(ann, "Your name", "Ann")
        submit(ann, "New room", "Design")
        follow(ann, "Shared note")
        room = ann.url.partition("room=")[2].partition("&")[0]
        # These Yjs updates insert "a\r\nb\r\nc", and the object {"a": 1} before or after it.
        db.set(f"notes/{room}/updates/1", "AQGG78HxCgAEAQR0ZXh0B2ENCmINCmMA")
        expect_note(ann, "a b c")
        db.set(f"notes/{room}/updates/2", "AQHtzuj+BQAFAQR0ZXh0B3siYSI6MX0A")
        expect_note(ann, " a b c")
        append_to_note(ann, "d")
        expect_note(ann, " a b cd")
        text = "javascript:alert(1) (https://example.com/a?b=c)." + "\n" * 1000 + "end"
        db.set(f"messages/{room}/eve/1", {"text": text, "at": 1})
        row = ann.get_by_role("article")
        expect(row.get_by_role("link")).to_have_attribute("href", "https://example.com/a?b=c")
        assert row.bounding_box()["height"] < ann.viewport_size["height"]


@pytest.mark.campaign
def test_the_user_chooses_which_text_to_keep_when_a_restore_resets_a_note(
    public: Path, open_page: Open, tmp_path: Path
) -> None:
    with started(tmp_path, public) as (port, db):
        ann = open_page(f"http://127.0.0.1:{port}/chat/public/")
        submit(ann, "Your name", "Ann")
        submit(ann, "New room", "Design")
        follow(ann, "Shared note")
        room = ann.url.partition("room=")[2].partition("&")[0]
        updates = f"notes/{room}/updates/*"

        def wait_for_updates(count: int) -> None:
            wait_until(lambda: len(db.query(updates)) == count, f"{count} updates")

        def administer(*words: str) -> None:
            archive = str(tmp_path / "backup.nun")
            host = f"http://127.0.0.1:{port}"
            ended = nun_db("--host", host, *words, archive, NUN_USER=USER, NUN_PWD=PASSWORD)
            assert ended.returncode == 0, ended

        append_to_note(ann, "one")
        wait_for_updates(1)
        administer("backup", "-d", "chat")
        append_to_note(ann, " two")
        for choice, text in (("Keep this text", "one two"), ("Use the earlier version", "one")):
            wait_for_updates(2)
            administer("restore", "--force")
            click(ann, choice)
            expect(ann.get_by_text("This note was reset")).to_have_count(0)
            expect_note(ann, text)
        append_to_note(ann, " three")
        wait_for_updates(2)
        ann.reload()
        expect_note(ann, "one three")


def test_the_chat_explains_refused_writes(public: Path, browser: Any, tmp_path: Path) -> None:
    # Do not use `open_page`: it fails on uncaught errors, and the chat reports a refused write as
    # an unhandled rejection.
    with started(tmp_path, public) as (port, db), browser.new_page() as page:
        page.set_default_timeout(SECONDS * 1000)
        page.goto(f"http://127.0.0.1:{port}/chat/public/#room=launch&code=welcome")
        submit(page, "Your name", "Eve")
        wait_until(lambda: {"name": "Eve"} in db.query("users/*").values(), "the name")
        (key,) = (key for key, user in db.query("users/*").items() if user["name"] == "Eve")
        db.set_many({f"{key.replace('users', 'joined')}/{n}": {"seen": 0} for n in range(100)})
        click(page, "Join the room")
        expect(page.get_by_role("alert")).to_contain_text("You have joined too many rooms.")
        # Eve may not read the new room, so the node does not say which rule has refused it.
        submit(page, "New room", "Design")
        expect(page.get_by_role("alert")).to_contain_text("A change was not saved")


def open_new_room(browser: Any, url: str) -> Page:
    """Open a page that may have unhandled rejections, as the chat reports refused writes."""
    page = browser.new_page()
    page.set_default_timeout(SECONDS * 1000)
    page.goto(f"{url}/chat/public/#room=launch&code=welcome")
    join(page, "Ann")
    submit(page, "New room", "Design")
    expect(page.get_by_role("heading", name="Design")).to_be_visible()
    return page


def test_drafts_outlast_a_change_of_room_a_reload_and_a_removal(
    public: Path, browser: Any, tmp_path: Path
) -> None:
    with (
        started(tmp_path, public) as (port, db),
        open_new_room(browser, f"http://127.0.0.1:{port}") as page,
    ):
        room = page.url.partition("room=")[2]
        composer = page.get_by_label("Message", exact=True)
        composer.fill("Helo")
        page.get_by_role("button", name="Send", exact=True).dblclick()
        act_on(message(page, "Helo"), "Edit")
        page.get_by_label("Edited message").fill("Hello")
        composer.fill("Half a thought")
        follow(page, "Launch")
        expect(composer).to_have_value("")
        page.reload()
        follow(page, "You have unsent text")
        expect(composer).to_have_value("Half a thought")
        expect(page.get_by_label("Edited message")).to_have_value("Hello")

        assert db.count(f"messages/{room}/*") == 1
        db.remove_matching(f"messages/{room}/*")
        expect(page.get_by_role("log").get_by_text("Not saved: Hello")).to_be_visible()
        db.remove_matching(f"members/{room}/*")
        rooms = page.get_by_role("navigation")
        expect(rooms.get_by_text("Not saved: Half a thought")).to_be_visible()

        # The chat of release 3.0.0 stored its drafts without a user id.
        page.evaluate("""sessionStorage.drafts = '{"rooms/": "Older"}'""")
        page.reload()
        expect(page.get_by_label("New room")).to_have_value("Older")


def test_refused_texts_come_back_and_overwrite_nothing(
    public: Path, browser: Any, tmp_path: Path
) -> None:
    rules = RULES.replace("maxLength = 2000", "pattern = '^[^#]*$'").replace("= 40,", "= 20,")
    with (
        started(tmp_path, public, rules) as (port, _),
        closing(FaultProxy(port)) as network,
        open_new_room(browser, network.url) as page,
    ):
        composer = page.get_by_label("Message", exact=True)
        submit(page, "New room", "A name that is far too long")
        expect(page.get_by_role("alert")).to_contain_text("A change was not saved")
        expect(page.get_by_label("New room")).to_have_value("A name that is far too long")
        submit(page, "Message", "Hi")
        act_on(message(page, "Hi"), "Edit")
        submit(page, "Edited message", "Hi #there")
        expect(page.get_by_role("alert")).to_contain_text("too long or not valid")
        expect(page.get_by_label("Edited message")).to_have_value("Hi #there")

        page.evaluate("navigator.serviceWorker.ready.then(() => {})")
        network.switch("refuses")
        submit(page, "Message", "#refused")
        wait_until_stored(page, "outbox", "#refused")
        page.reload()
        composer.fill("Newer")
        network.switch("open")
        expect(page.get_by_text("Not saved: #refused")).to_be_visible()
        expect(composer).to_have_value("Newer")
        click(page.locator(".unsaved"), "Edit")
        expect(composer).to_have_value("#refused")
        expect(page.get_by_text("Not saved: Newer")).to_be_visible()


def test_a_double_click_acts_once(public: Path, open_page: Open, tmp_path: Path) -> None:
    with started(tmp_path, public) as (port, db), closing(FaultProxy(port)) as network:
        ann = open_page(f"http://127.0.0.1:{port}/chat/public/")
        submit(ann, "Your name", "Ann")
        submit(ann, "New room", "Design")
        follow(ann, "People")
        click(ann, "Create a link")
        invitation = ann.get_by_label("Link of the invitation").input_value()
        ben = open_page(invitation.replace(str(port), str(network.port)))
        submit(ben, "Your name", "Ben")
        join_button = ben.get_by_role("button", name="Join the room")
        expect(join_button).to_be_enabled()
        network.switch("delays")
        join_button.click()
        expect(join_button).to_be_disabled()
        network.switch("open")

        # "Demote" takes the place of "Promote" between the two clicks.
        ann.get_by_role("button", name="Promote").dblclick(delay=100)
        submit(ann, "Message", "Done")
        expect(message(ben, "Done")).to_be_visible()
        room = ann.url.partition("room=")[2].partition("&")[0]
        assert db.count(f"moderators/{room}/*") == 2


LINKS = {
    "https://en.wikipedia.org/wiki/Python_(language)": [
        "https://en.wikipedia.org/wiki/Python_(language)"
    ],
    "(see https://example.com/a_(b)).": ["https://example.com/a_(b)"],
    "(https://example.com/a)(https://example.com/b)": [
        "https://example.com/a",
        "https://example.com/b",
    ],
    "[text](https://example.com/a), or": ["https://example.com/a"],
    'Is it "https://example.com/a?b[]=c=="?': ["https://example.com/a?b[]=c=="],
    "<https://example.com/a-> 'https://example.com/b_'": [
        "https://example.com/a-",
        "https://example.com/b_",
    ],
    "https://example.com/café... HTTP://[::1]:80/!": [
        "https://example.com/café",
        "HTTP://[::1]:80/",
    ],
    "https://example.com/東京。次": ["https://example.com/東京"],
    "It begins with https://.": [],
}


def test_a_link_keeps_its_brackets_but_not_the_punctuation_around_it(
    public: Path, browser: Any, tmp_path: Path
) -> None:
    with (
        started(tmp_path, public) as (port, _),
        open_new_room(browser, f"http://127.0.0.1:{port}") as page,
    ):
        for text, links in LINKS.items():
            submit(page, "Message", text)
            shown = page.locator("article .text").last
            expect(shown).to_have_text(text)
            assert shown.get_by_role("link").all_inner_texts() == links


def test_a_user_of_an_identity_provider_shares_and_deletes_an_account_across_devices(
    public: Path, open_page: Open, tmp_path: Path
) -> None:
    provider = block(EXAMPLES / "chat/README.md", "toml", "Run it on your own node")
    issuer = provider.split('"')[1]
    signed = token(iss=issuer, aud="chat", sub="auth0|ann", exp=time.time() + 3600)
    with serving({"keys": json.dumps({"keys": [jwk("a")]})}) as origin:
        provider = provider.replace(" }", f', jwks_uri = "{origin}/keys" }}')
        # Allow only one write per hour. A browser could not delete an account at that rate, but the
        # server function that does it is exempt from the limit.
        rules = re.sub("anonymous = .*", provider, RULES).replace("120/minute", "1/hour")
        with started(tmp_path, public, rules) as (port, db):
            laptop, phone = open_page("about:blank"), open_page("about:blank")
            for page in (laptop, phone):
                page.add_init_script(f"window.getToken = async () => '{signed}'")
                page.goto(f"http://127.0.0.1:{port}/chat/public/")
            submit(laptop, "Your name", "Ann")
            submit(laptop, "New room", "Design")
            follow(phone, "Design")
            submit(phone, "Message", "Hello")
            expect_texts([laptop], ["Hello"])
            user = "company:auth0|ann"
            db.set_many({f"joined/{user}/{room}": {"seen": 0} for room in "ab"})
            delete_account(laptop)
            wait_until(lambda: all(user not in key for key in db.query("*")), "her keys to go")
            submit(laptop, "Your name", "Anna")
            expect(phone.get_by_role("link", name="Your account")).to_contain_text("Anna")


@pytest.fixture(scope="module")
def with_accounts(public: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The chat as a project with accounts, as its README describes."""
    project = tmp_path_factory.mktemp("accounts") / "chat"
    shutil.copytree(
        EXAMPLES / "chat", project, ignore=shutil.ignore_patterns("node_modules", "vite.*")
    )
    (project / "rules.toml").write_text(re.sub("anonymous = .*", "[auth.accounts]", RULES))
    build = ("npx", "vite", "build", "--emptyOutDir", f"--outDir={project / 'public'}")
    run(public / "chat", *build, VITE_ACCOUNTS="on")
    return project


@pytest.mark.campaign
def test_with_accounts_a_sign_in_and_a_sign_out_ask_before_they_discard_a_draft(
    with_accounts: Path, browser: Any
) -> None:
    with Dev(with_accounts, options=["--db=chat"]) as dev, browser.new_page() as page:
        page.set_default_timeout(SECONDS * 1000)
        page.goto(dev.url)
        # The forms of the accounts server must load although the service worker is in control.
        page.evaluate("navigator.serviceWorker.ready.then(() => {})")
        page.reload()
        page.get_by_label("Your name").fill("Ann")
        # The tab stores one user's drafts, and has no place for text of an unknown author.
        stored = page.evaluate("JSON.parse(sessionStorage.drafts)")
        assert sorted(stored) == ["owner", "users/"]
        page.once("dialog", lambda dialog: dialog.dismiss())
        follow(page, "Sign in")
        page.once("dialog", lambda dialog: dialog.accept())
        sign_in(page, "ann@example.com", printed_codes(dev))
        expect(page.get_by_label("Your name")).to_have_value("Ann")
        page.once("dialog", lambda dialog: dialog.dismiss())
        follow(page, "Sign out")
        page.once("dialog", lambda dialog: dialog.accept())
        follow(page, "Sign out")
        click(page, "Sign Out")
        expect(page.get_by_text("You are a guest.")).to_be_visible()
        expect(page.get_by_label("Your name")).to_have_value("")


@pytest.mark.campaign
def test_with_accounts_an_interrupted_deletion_can_be_finished(
    with_accounts: Path, open_page: Open
) -> None:
    with Dev(with_accounts, options=["--db=chat"]) as dev:
        page = open_page(dev.url)
        sign_in(page, "ben@example.com", printed_codes(dev))
        submit(page, "Your name", "Ben")
        submit(page, "New room", "Design")
        page.get_by_label("Message", exact=True).fill("Half a thought")
        # The function runs, but the accounts server does not go on to delete the account.
        grant = page.evaluate(
            "fetch('/accounts/token', { method: 'POST' }).then((response) => response.json())"
        )
        with connect(dev.url, "chat", token=grant["token"]) as db:
            db.call("delete_account")
        expect(page.get_by_role("heading", name="Your data is deleted")).to_be_visible()
        page.reload()
        click(page, "Delete my account")
        expect(page.get_by_text("You are a guest.")).to_be_visible()
        expect_no_trace(page, "Half a thought")


@pytest.mark.campaign
def test_with_accounts_the_next_user_of_a_tab_gets_no_text_of_the_previous_one(
    with_accounts: Path, browser: Any
) -> None:
    with (
        Dev(with_accounts, options=["--db=chat"]) as dev,
        closing(FaultProxy(dev.port)) as network,
        browser.new_page() as page,
    ):
        page.set_default_timeout(SECONDS * 1000)
        page.add_init_script(f"""window.WebSocket = class extends WebSocket {{
          constructor(url) {{ super(url.replace(location.port, "{network.port}")); }}
        }};""")
        page.goto(dev.url)
        composer = page.get_by_label("Message", exact=True)

        def begin_as(name: str) -> None:
            sign_in(page, f"{name}@example.com", printed_codes(dev))
            submit(page, "Your name", name)
            page.get_by_label("New room").fill("Design")
            click(page, "Create the room")
            composer.fill(f"secret of {name}")

        begin_as("cem")
        page.get_by_label("New room").fill("secret room")
        wait_until_stored(page, "cache", "Design")
        network.switch("refuses")
        composer.press("Enter")
        wait_until_stored(page, "outbox", "secret of cem")
        page.reload()
        expect(page.get_by_label("New room")).to_have_value("secret room")
        submit(page, "Message", "secret after a reload")
        wait_until_stored(page, "outbox", "secret after a reload")
        composer.fill("secret draft")
        sign_out_elsewhere(page)
        expire_token(page)
        network.switch("open")
        page.evaluate("dispatchEvent(new Event('online'))")
        expect(page.get_by_text("You are a guest.")).to_be_visible()
        expect(page.get_by_role("alert")).to_be_visible()
        expect_no_trace(page, "secret")

        begin_as("dara")
        with other_device(page) as phone:
            follow(phone, "Your account")
            click(phone, "Delete my account")
            expect(phone.get_by_text("You are a guest.")).to_be_visible()
        expect(page.get_by_role("heading", name="Your data is deleted")).to_be_visible()
        expect(page.get_by_text("secret")).to_have_count(0)
        page.reload()
        expect(page.get_by_text("You are a guest.")).to_be_visible()
        expect_no_trace(page, "secret")


def test_images_are_uploaded_shown_and_deleted_in_the_frames_of_the_gallery(
    public: Path, open_page: Open, tmp_path: Path
) -> None:
    with started(tmp_path / "node", public) as (port, _):
        page = open_page(f"http://127.0.0.1:{port}/gallery/")
        page.get_by_role("heading", name="Team chat").click()
        ann, ben = (page.frame_locator(f'[title="What {name} sees"]') for name in ("Ann", "Ben"))
        join(ann, "Ann")
        join(ben, "Ben")
        for count in (1, 2):
            with page.expect_file_chooser() as chooser:
                click(ann, "Send an image")
            chooser.value.set_files(ROOT / "docs/images/board.png")
            expect(ben.get_by_alt_text("Attachment")).to_have_count(count)
        assert ben.get_by_alt_text("Attachment").last.evaluate("(i) => i.decode().then(() => true)")

        first, last = (
            image.get_attribute("src") for image in ben.get_by_alt_text("Attachment").all()
        )
        act_on(ann.get_by_role("article").last, "Delete")
        wait_until(lambda: not page.request.get(last).ok, "the image of the message to go")
        assert page.request.get(first).ok
        follow(ann, "Back to your rooms")
        follow(ann, "Your account")
        click(ann, "Delete my account")
        wait_until(lambda: not page.request.get(first).ok, "the images of the account to go")
        expect(ben.get_by_role("article")).to_have_count(len(starting_data.MESSAGES))


SEND_IMAGE = """
const canvas = Object.assign(document.createElement("canvas"), { width: 240, height: 120 });
canvas.getContext("2d").fillRect(20, 20, 200, 80);
const blob = await new Promise((resolve) => canvas.toBlob(resolve));
const chosen = new DataTransfer();
chosen.items.add(new File([blob], "größe.png", { type: blob.type }));
const input = document.querySelector("input[type=file]");
input.files = chosen.files;
input.dispatchEvent(new Event("change", { bubbles: true }));
"""


@pytest.mark.sample(1)
def test_an_image_is_shown_in_every_browser(
    public: Path, any_browser: Browser, tmp_path: Path
) -> None:
    with started(tmp_path / "node", public) as (port, _):
        tab = any_browser.open(f"http://127.0.0.1:{port}/chat/public/")
        tab.find('[aria-label="Your name"]').send_keys("Ann", Keys.ENTER)
        tab.find('[aria-label="New room"]').send_keys("Photos", Keys.ENTER)
        tab.find('[aria-label="Send an image"]')
        tab.run(SEND_IMAGE)
        assert tab.wait_for("document.querySelector('img.picture')?.naturalWidth") == 240


def test_the_pictures_of_the_readme_can_be_taken(
    tmp_path: Path, public: Path, open_page: Open
) -> None:
    """The screenshots go to a temporary folder, unless ``make picture`` names docs/images."""
    folder = Path(os.environ.get("NUNTWIST_PICTURES", tmp_path))
    text = "I have booked the room for Friday."
    with started(tmp_path / "node", public) as (port, _):
        page = open_page(f"http://127.0.0.1:{port}/chat/public/#room=launch&code=welcome")
        page.set_viewport_size({"width": 1000, "height": 580})
        join(page, "Ann")
        submit(page, "Message", text)
        console = open_page(
            f"http://127.0.0.1:{port}/console#/data?db=chat&prefix=messages/launch/"
        )
        console.set_viewport_size(page.viewport_size)
        console.locator("[autocomplete=username]").fill(USER)
        submit(console, "Password", PASSWORD)
        expect(console.locator("tbody tr")).to_have_count(len(starting_data.MESSAGES) + 1)
        expect(console.get_by_text(text)).to_be_visible()
        console.screenshot(path=folder / "console.png", animations="disabled")
        follow(console, "Access")
        expect(console.get_by_label("Rules", exact=True)).to_have_value(RULES)
        console.screenshot(path=folder / "console-rules.png", animations="disabled")
        follow(console, "Functions")
        expect(console.get_by_role("button", name="Call").first).to_be_visible()
        console.screenshot(path=folder / "console-functions.png", animations="disabled")
        page.mouse.move(0, 0)
        page.screenshot(path=folder / "chat.png", animations="disabled")
