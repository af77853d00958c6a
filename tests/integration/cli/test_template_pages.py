"""The page of each template keeps typed text, explains refusals, and shows and deletes notes."""

from __future__ import annotations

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
from tests.support.browsers.notes import printed_codes, sign_in, submit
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


def test_a_note_stays_in_the_form_until_the_user_is_known_and_is_added_once(
    page: Any, site: Site, network: FaultProxy
) -> None:
    network.switch("delays")
    page.goto(site.dev.url)
    field = page.get_by_label(NOTE)
    submit(page, NOTE, "milk")
    expect(field).not_to_be_editable()
    expect(page.get_by_text("You are a guest.")).to_be_hidden()
    page.reload()
    expect(field).to_have_value("milk")
    page.get_by_role("button", name="Add").dblclick()
    network.switch("open")
    expect(field).to_have_value("")
    field.fill("tea")
    page.get_by_role("button", name="Add").dblclick()
    submit(page, NOTE, "last")
    wait_until(lambda: "last" in site.texts(), "the last note")
    assert sorted(site.texts()) == ["last", "milk", "tea"]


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


@with_accounts
def test_a_sign_out_asks_before_it_discards_text(
    page: Any, site: Site, network: FaultProxy
) -> None:
    questions: list[str] = []

    def decline(dialog: Any) -> None:
        questions.append(dialog.message)
        dialog.dismiss()

    page.on("dialog", decline)
    open_with_a_note(page, site)
    page.get_by_label(NOTE).fill("typed")
    sign_in(page, "ann@example.com", printed_codes(site.dev))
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
