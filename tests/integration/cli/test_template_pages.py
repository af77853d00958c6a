"""The page of each template keeps typed text, explains refusals, and shows and deletes notes."""

import re
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import Any

import pytest

from nuntwist.client import Database, connect
from tests.support.browsers.browser import SECONDS, expect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.notes import (
    expect_no_trace,
    expire_token,
    other_device,
    printed_codes,
    sign_in,
    sign_out_elsewhere,
    submit,
)
from tests.support.browsers.stored import wait_until_stored
from tests.support.npm import build_react_template
from tests.support.processes.command_line import nun_db
from tests.support.processes.dev import Dev
from tests.support.processes.fault_proxy import FaultProxy
from tests.support.processes.harness import wait_until

TOO_LONG = "a note that is too long"
NOTE = "A new note"


@dataclass
class Site:
    """A running template whose notes may have ten characters."""

    dev: Dev
    db: Database
    has_accounts: bool

    def texts(self) -> list[str]:
        """Return the texts of the stored notes."""
        notes = self.db.query("notes/*").values()
        return [note if self.has_accounts else note["text"] for note in notes]


@pytest.fixture(scope="module", params=["plain", "plain accounts", "react", "react accounts"])
def site(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Site]:
    project = tmp_path_factory.mktemp("template") / "project"
    options = ["--accounts"] if "accounts" in request.param else []
    if "react" in request.param:
        build_react_template(project, *options)
        (project / "vite.config.ts").unlink()  # The node serves the build, so Vite need not run.
    else:
        assert nun_db("init", *options, str(project)).returncode == 0
    rules = project / "rules.toml"
    with_short_notes = rules.read_text().replace("maxLength = 280", "maxLength = 10")
    bans = 'banned = ["exists deleted/{me}", "exists bans/{me}"]'
    rules.write_text(re.sub("banned = .*", bans, with_short_notes))
    if options:
        (project / ".env").write_text("ACCOUNTS_PASSWORDS=on\n")
    with Dev(project) as dev:
        (token,) = re.findall(r"for back ends: (\S+)", dev.printed())
        with connect(dev.url, "app", token=token) as db:
            yield Site(dev, db, has_accounts=bool(options))


with_accounts = pytest.mark.parametrize("site", ["plain accounts", "react accounts"], indirect=True)


@pytest.fixture
def network(site: Site) -> Iterator[FaultProxy]:
    with closing(FaultProxy(site.dev.port)) as proxy:
        yield proxy


@pytest.fixture
def page(browser: Any, site: Site, network: FaultProxy) -> Iterator[Any]:
    """A blank page of a new user. Only its WebSockets pass ``network``, so it can always load."""
    site.db.remove_matching("notes/*")
    errors: list[str] = []
    with browser.new_context() as context:
        context.set_default_timeout(SECONDS * 1000)
        context.on("weberror", lambda error: errors.append(str(error.error)))
        context.add_init_script(f"""window.WebSocket = class extends WebSocket {{
          constructor(url) {{ super(url.replace(location.port, "{network.port}")); }}
        }};""")
        yield context.new_page()
    assert errors == []


def open_with_a_note(page: Any, site: Site) -> None:
    page.goto(site.dev.url)
    submit(page, NOTE, "first")
    wait_until(lambda: site.texts() == ["first"], "the first note")


def click(page: Any, name: str) -> None:
    page.get_by_role("button", name=name, exact=True).first.click()


@pytest.mark.sample(1)
def test_a_refused_note_comes_back_and_overwrites_nothing(
    page: Any, site: Site, network: FaultProxy
) -> None:
    open_with_a_note(page, site)
    field = page.get_by_label(NOTE)
    submit(page, NOTE, TOO_LONG)
    expect(page.get_by_role("alert")).to_have_text(
        "That was not saved, because it is too long or not valid."
    )
    expect(field).to_have_value(TOO_LONG)

    network.switch("delays")
    field.press("Enter")
    expect(field).to_have_value("")
    field.fill("newer")
    network.switch("open")
    expect(page.get_by_text(f"Not saved: {TOO_LONG}")).to_be_visible()
    expect(field).to_have_value("newer")
    page.reload()
    click(page, "Edit")
    expect(field).to_have_value(TOO_LONG)
    expect(page.get_by_text("Not saved: newer")).to_be_visible()
    page.once("dialog", lambda dialog: dialog.accept())
    click(page, "Discard")
    expect(page.get_by_text("Not saved: ")).to_have_count(0)


@pytest.mark.sample(1)
def test_notes_that_are_refused_after_a_reload_come_back(
    page: Any, site: Site, network: FaultProxy
) -> None:
    open_with_a_note(page, site)
    network.switch("refuses")
    for text in (TOO_LONG, "short", "also far too long"):
        submit(page, NOTE, text)
        wait_until_stored(page, "outbox", text)
    page.reload()
    expect(page.get_by_label(NOTE)).to_have_value("")
    network.switch("open")
    expect(page.get_by_text("Not saved: also far too long")).to_be_visible()
    expect(page.get_by_label(NOTE)).to_have_value(TOO_LONG)
    expect(page.get_by_role("alert")).to_contain_text("That was not saved")
    assert site.texts() == ["first", "short"]


@pytest.mark.sample(1)
def test_a_note_stays_in_the_form_until_the_user_is_known_and_is_added_once(
    page: Any, site: Site, network: FaultProxy
) -> None:
    network.switch("delays")
    page.goto(site.dev.url)
    field = page.get_by_label(NOTE)
    submit(page, NOTE, "milk")
    expect(field).not_to_be_editable()
    expect(page.get_by_text("You are a guest.")).to_be_hidden()
    page.get_by_role("button", name="Add").dblclick()
    network.switch("open")
    expect(field).to_have_value("")
    field.fill("tea")
    page.get_by_role("button", name="Add").dblclick()
    submit(page, NOTE, "last")
    wait_until(lambda: "last" in site.texts(), "the last note")
    assert sorted(site.texts()) == ["last", "milk", "tea"]


@pytest.mark.sample(1)
def test_a_page_on_a_weak_signal_says_so_and_keeps_a_note_through_a_reload(
    page: Any, site: Site, network: FaultProxy
) -> None:
    open_with_a_note(page, site)
    network.switch("delays")
    page.reload()
    submit(page, NOTE, "milk")
    expect(page.locator("#connection")).to_contain_text("Connecting…")
    wait_until_stored(page, "outbox", "milk")
    page.reload()
    network.switch("open")
    expect(page.get_by_role("listitem")).to_have_text(["milk", "first"])
    expect(page.locator("#connection")).to_be_empty()


@pytest.mark.sample(1)
def test_all_of_500_notes_are_reachable_and_the_own_can_be_deleted(page: Any, site: Site) -> None:
    open_with_a_note(page, site)
    ((key, first),) = site.db.query("notes/*").items()
    others = {
        f"{key}{number:03}": "newer"
        if site.has_accounts
        else {"text": "newer", "author": "another", "at": first["at"] + 1}
        for number in range(499)
    }
    site.db.set_many(others)
    notes = page.get_by_role("listitem")
    for count in range(20, 500, 100):
        expect(notes).to_have_count(count)
        click(page, "Show older notes")
    expect(notes).to_have_count(500)
    expect(page.get_by_role("button", name="Show older notes")).to_be_hidden()
    expect(notes.get_by_role("button")).to_have_count(500 if site.has_accounts else 1)
    if site.has_accounts:
        submit(page, NOTE, "too many")
        expect(page.get_by_role("alert")).to_have_text("You can keep 500 notes.")
    page.once("dialog", lambda dialog: dialog.accept())
    click(notes.last, "Delete")
    wait_until(lambda: site.texts() == ["newer"] * 499, "the deletion")


@pytest.mark.sample(1)
@with_accounts
def test_a_list_that_cannot_load_older_notes_offers_them_and_ends_with_its_right(
    page: Any, site: Site, network: FaultProxy
) -> None:
    open_with_a_note(page, site)
    (key,) = site.db.query("notes/*")
    site.db.set_many({f"{key}{number:02}": "newer" for number in range(30)})
    notes = page.get_by_role("listitem")
    more = page.get_by_role("button", name="Show older notes")
    expect(notes).to_have_count(20)
    network.switch("refuses")
    expect(page.locator("#connection")).not_to_be_empty()
    more.click()
    ban = f"bans/{key.split('/')[1]}"
    site.db.set(ban, True)
    network.switch("open")
    page.evaluate("dispatchEvent(new Event('online'))")
    expect(notes).to_have_count(0)
    expect(more).to_be_hidden()

    site.db.remove(ban)
    page.reload()
    expect(notes).to_have_count(20)
    network.switch("refuses")
    page.once("dialog", lambda dialog: dialog.accept())
    click(page, "Delete")
    more.click()
    submit(page, NOTE, "offline")
    expect(notes).to_have_count(21)
    expect(more).to_be_visible()
    network.switch("open")
    page.evaluate("dispatchEvent(new Event('online'))")
    expect(notes).to_have_count(31)
    expect(more).to_be_hidden()


@pytest.mark.sample(1)
@with_accounts
def test_a_sign_in_and_a_sign_out_ask_before_they_discard_text(
    page: Any, site: Site, network: FaultProxy
) -> None:
    questions: list[str] = []

    def decline(dialog: Any) -> None:
        questions.append(dialog.message)
        dialog.dismiss()

    open_with_a_note(page, site)
    page.get_by_label(NOTE).fill("typed")
    page.once("dialog", decline)
    page.get_by_role("link", name="Sign in").click()
    assert questions.pop().endswith("Sign in anyway?")
    page.once("dialog", lambda dialog: dialog.accept())
    sign_in(page, "ann@example.com", printed_codes(site.dev))
    page.on("dialog", decline)
    expect(page.get_by_label(NOTE)).to_have_value("typed")
    sign_out = page.get_by_role("link", name="Sign out")
    sign_out.click()
    network.switch("delays")
    page.get_by_label(NOTE).press("Enter")
    expect(page.get_by_label(NOTE)).to_have_value("")
    sign_out.click()
    assert questions == ["Some of your changes are not saved yet. Sign out and discard them?"] * 2

    network.switch("open")
    submit(page, "An address", "ben!@example.com")
    expect(page.get_by_role("alert")).to_have_text("This is not an e-mail address.")
    expect(page.get_by_label("An address")).to_have_value("ben!@example.com")
    page.get_by_label("An address").fill("")
    sign_out.click()
    expect(page.get_by_role("button", name="Sign Out")).to_be_visible()
    assert site.texts() == ["first", "typed"]


@pytest.mark.sample(1)
@with_accounts
def test_a_deletion_that_fails_is_explained_and_can_be_repeated(page: Any, site: Site) -> None:
    page.on("dialog", lambda dialog: dialog.accept())
    open_with_a_note(page, site)
    sign_in(page, "cem@example.com", printed_codes(site.dev))
    page.route("**/accounts/delete", lambda route: route.abort(), times=1)
    click(page, "Delete my account")
    expect(page.get_by_role("alert")).to_have_text("That did not work. Please try again.")

    (key,) = site.db.query("notes/*")
    user = key.split("/")[1]
    site.db.set(f"bans/{user}", True)
    click(page, "Delete my account")
    expect(page.get_by_role("alert")).to_contain_text("Ask the operator of this site.")
    site.db.remove(f"bans/{user}")
    click(page, "Delete my account")
    expect(page.get_by_text("You are a guest.")).to_be_visible()
    assert site.texts() == []


@pytest.mark.sample(1)
def test_a_draft_without_a_user_id_goes_to_the_last_user_and_to_no_other(
    page: Any, site: Site
) -> None:
    """The templates of release 3.0.0 stored such drafts."""
    store_old_draft = """() => {
      const name = ["draft add", "draft A new note"].find((name) => name in sessionStorage);
      sessionStorage.setItem(name, JSON.stringify({ text: "secret", unsaved: ["secret too"] }));
    }"""
    open_with_a_note(page, site)
    page.evaluate(store_old_draft)
    page.reload()
    expect(page.get_by_label(NOTE)).to_have_value("secret")
    expect(page.get_by_text("Not saved: secret too")).to_be_visible()

    page.evaluate(store_old_draft)
    # A page of the same origin that has no client lets the browser delete the user.
    page.goto(f"{site.dev.url}/nuntwist.js")
    page.context.clear_cookies()
    page.context.new_cdp_session(page).send(
        "Storage.clearDataForOrigin", {"origin": site.dev.url, "storageTypes": "indexeddb"}
    )
    page.evaluate("localStorage.clear()")
    page.goto(site.dev.url)
    submit(page, NOTE, "mine")
    wait_until(lambda: "mine" in site.texts(), "the note of the next user")
    expect_no_trace(page, "secret")


def leave_text_behind(page: Any, site: Site, network: FaultProxy, email: str) -> None:
    """Leave text in both forms and in the outbox, and sign out from another device."""
    open_with_a_note(page, site)
    sign_in(page, email, printed_codes(site.dev))
    network.switch("refuses")
    submit(page, NOTE, "secret 1")
    submit(page, "An address", "secret2@example.com")
    wait_until_stored(page, "outbox", "secret2")
    page.get_by_label(NOTE).fill("secret 3")
    page.get_by_label("An address").fill("secret 4")
    page.reload()
    expect(page.get_by_label(NOTE)).to_have_value("secret 3")
    submit(page, NOTE, "secret 5")
    wait_until_stored(page, "outbox", "secret 5")
    page.get_by_label(NOTE).fill("secret 6")
    sign_out_elsewhere(page)


@pytest.mark.sample(1)
@with_accounts
def test_an_open_page_forgets_the_text_of_a_user_who_is_signed_out(
    page: Any, site: Site, network: FaultProxy
) -> None:
    leave_text_behind(page, site, network, "dara@example.com")
    expire_token(page)
    network.switch("open")
    page.evaluate("dispatchEvent(new Event('online'))")
    expect(page.get_by_text("You are a guest.")).to_be_visible()
    expect(page.get_by_role("alert")).not_to_be_empty()
    expect_no_trace(page, "secret")


@pytest.mark.sample(1)
@with_accounts
def test_a_page_that_loads_shows_no_draft_until_it_knows_the_user(
    page: Any, site: Site, network: FaultProxy
) -> None:
    leave_text_behind(page, site, network, "eve@example.com")
    # Without this cookie, the page waits for its token however long that takes.
    page.context.clear_cookies(name="account-change")
    held: list[Any] = []
    page.route("**/accounts/token", lambda route: held.append(route), times=1)
    network.switch("open")
    page.reload()
    field = page.get_by_label(NOTE)
    expect(page.locator("#connection")).to_contain_text("Connecting…")
    expect(field).to_have_value("")
    field.fill("mine")
    held[0].continue_()
    expect(page.get_by_text("You are a guest.")).to_be_visible()
    expect(page.get_by_role("alert")).not_to_be_empty()
    expect(field).to_have_value("mine")
    expect_no_trace(page, "secret")


@pytest.mark.sample(1)
def test_text_of_an_unknown_user_does_not_outlive_the_page(
    page: Any, site: Site, network: FaultProxy
) -> None:
    network.switch("delays")
    page.goto(site.dev.url)
    page.get_by_label(NOTE).click()
    page.get_by_label(NOTE).fill("secret")
    questions: list[str] = []
    page.on("dialog", lambda dialog: (questions.append(dialog.type), dialog.accept()))
    page.reload()
    assert questions == ["beforeunload"]
    expect(page.get_by_label(NOTE)).to_have_value("")
    expect_no_trace(page, "secret")


@pytest.mark.sample(1)
def test_text_that_is_typed_during_the_start_overwrites_no_draft(
    page: Any, site: Site, network: FaultProxy
) -> None:
    open_with_a_note(page, site)
    page.get_by_label(NOTE).fill("older")
    # Without a remembered user, the page waits for its login.
    page.evaluate("""() => Object.keys(localStorage)
      .filter((name) => name.startsWith("nuntwist logins"))
      .forEach((name) => localStorage.setItem(name, "[]"))""")
    network.switch("delays")
    page.reload()
    page.get_by_label(NOTE).fill("newer")
    network.switch("open")
    expect(page.get_by_text("Not saved: older")).to_be_visible()
    expect(page.get_by_label(NOTE)).to_have_value("newer")


@pytest.mark.sample(1)
@with_accounts
def test_the_password_link_is_shown_only_if_it_opens_the_form(page: Any, site: Site) -> None:
    page.goto(site.dev.url)
    sign_in(page, "fay@example.com", printed_codes(site.dev))
    page.get_by_role("link", name="Password").click()
    expect(page.get_by_role("heading", name="Choose a password")).to_be_visible()

    def turn_passwords_off(route: Any) -> None:
        route.fulfill(json=route.fetch().json() | {"passwords": False})

    page.route("**/accounts/token", turn_passwords_off)
    page.goto(site.dev.url)
    expect(page.get_by_role("link", name="Devices")).to_be_visible()
    expect(page.get_by_role("link", name="Password")).to_be_hidden()


@pytest.mark.sample(1)
@with_accounts
def test_a_phone_fits_the_account_and_learns_of_its_deletion(page: Any, site: Site) -> None:
    page.set_viewport_size({"width": 320, "height": 640})
    open_with_a_note(page, site)
    email = f"{'long' * 15}@example.com"

    def code_for(address: str) -> str:
        assert page.evaluate("document.documentElement.scrollWidth") == 320
        return printed_codes(site.dev)(address)

    sign_in(page, email, code_for)
    submit(page, "An address", email)
    expect(page.get_by_role("button", name="Withdraw")).to_be_visible()
    page.reload()
    expect(page.get_by_role("heading", name=f"From {email}")).to_be_visible()
    assert page.evaluate("document.documentElement.scrollWidth") == 320
    page.get_by_role("link", name="Devices").click()
    expect(page.get_by_role("heading", name="Sessions")).to_be_visible()
    page.get_by_role("link", name="Back to Notes").click()

    page.get_by_label(NOTE).fill("secret")
    with other_device(page) as laptop:
        click(laptop, "Delete my account")
        expect(laptop.get_by_text("You are a guest.")).to_be_visible()
    expect(page.get_by_text("This account has been deleted")).to_be_visible()
    expect(page.get_by_text("Signed in as")).to_be_hidden()
    expect(page.get_by_label(NOTE)).to_be_hidden()
    page.get_by_role("link", name="Continue as a guest").click()
    expect(page.get_by_text("You are a guest.")).to_be_visible()
    expect_no_trace(page, "secret")
