"""The console offers only tokens that are in force, and discards no new token unasked."""

from typing import Any

from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.console import Console, Stored, poll, push, refuse_reload
from tests.support.browsers.console import console as console  # a fixture
from tests.support.browsers.console import node as node  # a fixture
from tests.support.browsers.console import stored as stored  # a fixture

MAY_LEAVE = "dispatchEvent(new Event('beforeunload', { cancelable: true }))"


def replace_token(page: Any) -> str:
    page.get_by_role("link", name="Access").click()
    page.get_by_role("link", name="Users and tokens").click()
    push(page, "New token")
    push(page, "Replace token")
    token: str = page.locator(".token").inner_text()
    return token


def test_back_escape_and_a_reload_ask_before_a_new_token_is_lost(stored: Stored) -> None:
    page = stored.open("live")
    token = replace_token(page)
    question = page.get_by_role("dialog", name="Discard the new token?")
    for leave in (page.go_back, lambda: page.keyboard.press("Escape")):
        leave()
        push(question, "Cancel")
        expect(question).to_have_count(0)
    refuse_reload(page)
    expect(page.locator(".token")).to_have_text(token)
    push(page, "Done")
    expect(page.locator("dialog")).to_have_count(0)
    assert page.evaluate(MAY_LEAVE)


def test_the_token_of_a_new_database_is_guarded_until_it_is_copied(console: Console) -> None:
    console.node.create("first")
    console.context.grant_permissions(["clipboard-write"])
    page = console.open("databases")
    push(page, "New database")
    page.get_by_label("Name").fill("fresh")
    page.keyboard.press("Enter")
    expect(page.locator(".token")).to_be_visible()
    page.go_back()
    refuse_reload(page)
    push(page, "Sign out")
    expect(page.get_by_role("dialog")).to_contain_text("The token of fresh")
    push(page, "Cancel")
    page.go_forward()
    push(page, "Copy the token")
    expect(page.get_by_text("Copied.")).to_be_visible()
    assert page.evaluate(MAY_LEAVE)


def test_connect_withdraws_a_token_that_has_been_replaced(stored: Stored) -> None:
    page = stored.open("live")
    for is_open in (False, True):
        token = replace_token(page)
        push(page, "Done")
        if is_open:
            page.get_by_role("link", name="Connect").click()
            expect(page.get_by_role("group", name="Lines for curl")).to_contain_text(token)
        stored.client.command("set-token keep theirs")
        page.get_by_role("link", name="Connect").click()
        poll(page)
        expect(page.get_by_role("group", name="Lines for curl")).to_contain_text("Bearer TOKEN")
        assert token not in page.content()


def test_connect_keeps_the_user_of_the_examples_as_long_as_it_exists(stored: Stored) -> None:
    page = stored.open("live")
    page.get_by_role("link", name="Connect").click()
    push(page, "Create a user for the examples")
    curl = page.get_by_role("group", name="Lines for curl")
    expect(curl).to_contain_text("-u hello-")
    lines = curl.inner_text()
    page.go_back()
    expect(curl).to_have_count(0)
    page.go_forward()
    expect(curl).to_have_text(lines)
    user = lines.partition("-u ")[2].partition(":")[0]
    stored.client.command(f"drop-user {user}")
    poll(page)
    expect(curl).to_contain_text("Bearer TOKEN")
