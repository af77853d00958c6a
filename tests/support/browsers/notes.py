"""Browser actions for the notes application that ``nun-db init --accounts`` generates."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import urljoin

from tests.support.browsers.browser import SECONDS, expect
from tests.support.processes.dev import Dev

Page = Any
Codes = Callable[[str], str]
"""A function that returns the sign-in code last sent to an email address."""


def printed_codes(dev: Dev) -> Codes:
    """Return a function that finds sign-in codes in the output of ``nun-db dev``."""

    def code_for(email: str) -> str:
        pattern = rf"The code for {re.escape(email)} is (\S+)\."
        dev.wait_for(pattern)
        return re.findall(pattern, dev.printed())[-1]

    return code_for


@contextmanager
def guest_page(browser: Any, url: str) -> Iterator[Page]:
    """Open the application as a guest in a new browser context, and yield the page.

    The test fails if a script in the page throws an uncaught exception.
    """
    errors: list[str] = []
    with browser.new_context(ignore_https_errors=True) as context:
        context.set_default_timeout(SECONDS * 1000)
        context.on("weberror", lambda error: errors.append(str(error.error)))
        page = context.new_page()
        page.on("dialog", lambda dialog: dialog.accept())
        page.goto(url)
        expect(page.get_by_text("You are a guest.")).to_be_visible()
        yield page
    assert errors == []


def submit(page: Page, label: str, text: str) -> None:
    """Fill in a field and submit its form."""
    field = page.get_by_label(label, exact=True)
    field.fill(text)
    field.press("Enter")


def sign_in(page: Page, email: str, code_for: Codes) -> None:
    """Sign in or sign up, and wait until the application shows the email address."""
    page.get_by_role("link", name="Sign in").click()
    submit(page, "Email:", email)
    expect(page.get_by_label("Code:")).to_be_visible()
    submit(page, "Code:", code_for(email))
    expect(page.get_by_text(f"Signed in as {email}.")).to_be_visible()


def share_a_note(ann: Page, ben: Page, code_for: Codes) -> None:
    """A guest writes a note, signs up and invites a second person, who signs up and reads it."""
    submit(ann, "A new note", "milk")
    expect(ann.get_by_role("listitem")).to_have_text(["milk"])
    expect(ann.get_by_role("button", name="Delete my account")).to_be_hidden()
    sign_in(ann, "ann@example.com", code_for)
    submit(ann, "An address", "Ben@example.com")
    expect(ann.get_by_role("listitem")).to_have_text(["milk", "ben@example.com Withdraw"])
    sign_in(ben, "ben@example.com", code_for)
    expect(ben.get_by_role("heading", name="From ann@example.com")).to_be_visible()
    expect(ben.get_by_role("listitem")).to_have_text(["milk"])


def leave(ann: Page, ben: Page) -> None:
    """After :func:`share_a_note`, the first person deletes the account and the second signs out."""
    ann.get_by_role("button", name="Delete my account").click()
    expect(ann.get_by_text("You are a guest.")).to_be_visible()
    expect(ben.get_by_role("heading", name="From ann@example.com")).to_have_count(0)
    ben.get_by_role("link", name="Sign out").click()
    ben.get_by_role("button", name="Sign Out").click()
    expect(ben.get_by_text("You are a guest.")).to_be_visible()


@contextmanager
def other_device(page: Page) -> Iterator[Page]:
    """Yield the application in a browser that shares the session of a page, and nothing else."""
    with page.context.browser.new_context() as context:
        context.set_default_timeout(SECONDS * 1000)
        context.add_cookies(page.context.cookies())
        device = context.new_page()
        device.on("dialog", lambda dialog: dialog.accept())
        device.goto(page.url)
        yield device


def sign_out_elsewhere(page: Page) -> None:
    """End the session of a page without telling its browser."""
    with other_device(page) as device:
        device.goto(urljoin(page.url, "/accounts/logout/"))
        device.get_by_role("button", name="Sign Out").click()
        expect(device.get_by_text("You are a guest.")).to_be_visible()


def expire_token(page: Page) -> None:
    """Advance the clock of a page, so that it asks for a new token when it next connects."""
    page.evaluate("() => { const { now } = Date; Date.now = () => now() + 600_000; }")


def expect_no_trace(page: Page, text: str) -> None:
    """Assert that a text is in no element, no field and no draft of a tab."""
    traces = page.evaluate("""() => JSON.stringify([
      document.body.textContent,
      [...document.querySelectorAll("input, textarea")].map(({ value }) => value),
      { ...sessionStorage },
    ])""")
    assert text not in traces
