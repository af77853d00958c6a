"""The console discards no typed text unasked."""

from typing import Any

import pytest

from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.console import (
    Stored,
    edit,
    press,
    refuse_reload,
    value_of,
)
from tests.support.browsers.console import console as console  # a fixture
from tests.support.browsers.console import node as node  # a fixture
from tests.support.browsers.console import stored as stored  # a fixture

FIELDS = [
    ("data", "", "New key", "Value"),
    ("data", "", "New key", "Key"),
    ("data", "key=k", None, "Value"),
    ("access", "tab=users", "New user", "Name"),
    ("access", "tab=users", "Permissions", "Permissions"),
    ("databases", "", "New database", "Name"),
    ("access", "", None, "Key or pattern"),
]


def question(page: Any) -> Any:
    return page.get_by_role("dialog", name="Discard your changes?")


def answer(page: Any, button: str) -> None:
    question(page).get_by_role("button", name=button).press("Enter")
    expect(question(page)).to_have_count(0)


@pytest.mark.sample(2)
@pytest.mark.parametrize(("view", "params", "opener", "label"), FIELDS)
def test_back_and_a_reload_ask_first(
    stored: Stored, view: str, params: str, opener: str | None, label: str
) -> None:
    stored.client.set("k", 1)
    page = stored.open("live")
    page.goto(f"{stored.console.url}#/{view}?db={stored.name}&{params}")
    if opener:
        press(page, opener)
    if "key" in params:
        expect(value_of(page)).to_be_focused()
    field = page.get_by_role("textbox", name=label, exact=True)
    field.fill("7")
    url = page.url
    refuse_reload(page)
    page.go_back()
    answer(page, "Cancel")
    expect(field).to_have_value("7")
    expect(page).to_have_url(url)
    page.go_back()
    answer(page, "Discard")
    expect(page.get_by_role("heading", level=1)).to_have_text("Live")
    expect(page.locator("dialog")).to_have_count(0)


def test_escape_asks_however_often_it_is_pressed(stored: Stored) -> None:
    page = stored.open("access", "tab=users")
    press(page, "New user")
    page.keyboard.type("ann")
    for _ in range(4):
        page.keyboard.press("Escape")
        expect(question(page)).to_be_visible()
        page.keyboard.press("Escape")
        expect(page.locator("dialog")).to_have_count(1)
    expect(page.get_by_label("Name", exact=True)).to_have_value("ann")


def test_a_draft_of_the_rules_is_guarded_in_other_views(stored: Stored) -> None:
    page = stored.open("access")
    area = page.get_by_label("Rules", exact=True)
    area.fill("# mine")
    page.get_by_role("link", name="Live").click()
    expect(area).to_have_count(0)
    refuse_reload(page)
    press(page, "Sign out")
    expect(question(page)).to_contain_text(f"the rules of {stored.name}")
    answer(page, "Cancel")
    page.get_by_role("link", name="Access").click()
    expect(area).to_have_value("# mine")
    press(page, "Sign out")
    answer(page, "Discard")
    stored.console.open(f"access?db={stored.name}", page)
    expect(area).to_be_enabled()
    expect(area).to_have_value("")


def test_the_editor_keeps_typed_text_when_its_database_is_dropped(stored: Stored) -> None:
    stored.client.set("k", 1)
    page = stored.open("data")
    field = edit(page, "k")
    field.fill("2")
    stored.admin.drop_database(stored.name)
    expect(page.get_by_text("No such database", exact=True)).to_be_visible()
    expect(field).to_have_value("2")
    # When the database is back, no second editor of the key covers the text.
    stored.console.node.create(stored.name)
    stored.console.node.create("witness")
    expect(page.locator("option", has_text="witness")).to_have_count(1)
    expect(page.locator("dialog")).to_have_count(1)
    expect(field).to_have_value("2")
    press(page, "Cancel")
    answer(page, "Discard")
    expect(page.get_by_text("No keys yet")).to_be_visible()
