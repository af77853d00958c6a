"""The Functions view of the console, in Chromium."""

from collections.abc import Iterator
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from nuntwist.client import Admin, NuntwistError, connect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.console import Console, check_accessible, press
from tests.support.browsers.console import console as console  # a fixture
from tests.support.processes.harness import PASSWORD, USER, Process, wait_until

FUNCTIONS = """
from nuntwist.app import App

app = App()

@app.transaction
def invite(context, addresses: list[str], after: int = 0) -> None:
    for number, address in enumerate(addresses):
        context.schedule(send_mail, {"to": address}, after=after, key=f"invite/{number}")

@app.transaction
def divide(context, total: int, parts: int = 1) -> dict[str, int]:
    context.set("share", total // parts)
    return {"share": total // parts}

@app.transaction
def tally(context) -> int:
    calls = (context.get("tally") or 0) + 1
    context.set("tally", calls)
    return calls

@app.query
def viewer(context) -> str:
    return f"{context.user} on {context.claims.get('plan')}"

@app.route("/hooks/pay", methods=["POST"])
def payment_hook(db, request):
    raise LookupError("<b>no such customer</b>")

@app.job(attempts=1)
async def send_mail(db, to: str) -> None:
    if not await db.get("mended"):
        raise ConnectionError("no answer from https://mail.example.com/" + "x" * 150)
    await db.set("sent", to)

@app.job(every=3600)
async def clean_up(db) -> None:
    pass

@app.job(cron="0 9 29 2 *", timezone="UTC")
async def digest(db) -> None:
    await db.increment("digests")
"""


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Process]:
    (tmp_path / "public").mkdir()
    (tmp_path / "rules.toml").write_text("")
    (tmp_path / "functions.py").write_text(FUNCTIONS)
    with Process(tmp_path / "node", variables={"NUN_APP": str(tmp_path)}) as node:
        node.create("app")
        node.create("other")
        yield node


def test_a_transaction_is_called_and_errors_are_listed(console: Console) -> None:
    page = console.open("functions?db=app")
    expect(page.get_by_text("No errors")).to_be_visible()
    expect(page.get_by_role("row").filter(has_text="/hooks/pay")).to_contain_text("POST")
    with pytest.raises(HTTPError) as refused:
        urlopen(console.url.replace("/console", "/hooks/pay"), b"")
    refused.value.close()

    page.get_by_role("button", name="Call divide").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_label("Arguments")).to_have_value('{\n  "total": null\n}')
    for arguments, outcome in (
        ('{"total": 1', "The arguments are not JSON"),
        ('{"total": "1"}', "Wrong arguments for divide"),
        ('{"total": 1, "parts": 0}', "The function divide has failed"),
        ('{"total": 9007199254740993}', '"share": 9007199254740993'),
    ):
        dialog.get_by_label("Arguments").fill(arguments)
        dialog.get_by_role("button", name="Call").click()
        expect(dialog).to_contain_text(outcome)
    check_accessible(page)
    page.keyboard.press("Escape")

    errors = page.get_by_role("table", name="Errors").locator("tbody tr")
    expect(errors).to_contain_text(["ZeroDivisionError", "LookupError: <b>no such customer</b>"])
    errors.first.get_by_role("button", name="Traceback").click()
    expect(dialog).to_contain_text('context.set("share", total // parts)')


def test_a_query_shows_its_subscribers_and_is_called_as_a_visitor(console: Console) -> None:
    url = console.url.removesuffix("/console")
    rules = 'auth.claims = ["plan"]\nfunctions.viewer.call = "role staff"'
    Admin(url, USER, PASSWORD).set_rules("app", rules)
    with connect(url, "app", token="tok") as db, db.watch_call("viewer"):
        page = console.open("functions?db=app")
        cells = page.get_by_role("row").filter(has_text="viewer").get_by_role("cell")
        expect(cells).to_contain_text(["Query", "1 subscriber", "1", "s each"])

    page.get_by_role("button", name="Call viewer").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_label("Roles")).to_be_hidden()
    dialog.get_by_label("Run as").select_option("A visitor")
    dialog.get_by_label("User").fill("signed:ann")
    dialog.get_by_label("Claims").fill('{"plan": "pro"}')
    dialog.get_by_role("button", name="Call").click()
    expect(dialog).to_contain_text("The rules do not allow call")
    dialog.get_by_label("Roles").fill("staff")
    dialog.get_by_role("button", name="Call").click()
    expect(dialog.locator("pre")).to_have_text('"signed:ann on pro"')
    check_accessible(page)


def test_failed_jobs_are_listed_retried_and_discarded(console: Console) -> None:
    with connect(console.url.removesuffix("/console"), "app", token="tok") as db:
        db.call("invite", {"addresses": ["ann@example.com", "bob@example.com"]})
        page = console.open("functions?db=app")
        functions = page.get_by_role("table", name="Functions").locator("tbody tr")
        expect(functions).to_contain_text(["inviteTransaction", "send_mailJob", "Every 3,600 s"])
        jobs = page.get_by_role("table", name="Jobs").locator("tbody tr")
        expect(jobs.filter(has_text="ConnectionError: no answer")).to_have_count(2)
        expect(jobs).to_have_count(4)
        expect(functions.filter(has_text="digest")).to_contain_text("0 9 29 2 * UTC")
        expect(jobs.filter(has_text="ann@")).to_contain_text("Key: invite/0")
        page.get_by_role("heading", name="Jobs").evaluate("heading => heading.scrollIntoView()")
        expect(page.get_by_role("button", name="Retry").first).to_be_in_viewport()
        check_accessible(page)

        jobs.filter(has_text="digest").get_by_role("button", name="Run now").click()
        wait_until(lambda: db.get("digests") == 1, "the early run")

        page.get_by_label("State of the jobs").select_option("failed")
        expect(jobs).to_have_count(2)
        db.set("mended", True)
        jobs.filter(has_text="ann@").get_by_role("button", name="Retry").click()
        jobs.filter(has_text="bob@").get_by_role("button", name="Discard").click()
        page.get_by_role("dialog").get_by_role("button", name="Discard").click()
        expect(page.get_by_text("No jobs")).to_be_visible()

        db.call("invite", {"addresses": ["later"] * 101, "after": 3600})
        page.get_by_label("State of the jobs").select_option("")
        expect(page.get_by_text("100 of 103 jobs")).to_be_visible()
        assert db.get("sent") == "ann@example.com"
    page.get_by_role("button", name="Next").click()
    expect(jobs).to_have_count(3)
    page.get_by_role("button", name="Previous").click()
    expect(jobs).to_have_count(100)

    page.goto(f"{console.url}#/functions?db=other")
    expect(page.get_by_text("No functions")).to_be_visible()


@pytest.mark.parametrize("second_count", [1, 2])
def test_a_double_click_calls_a_function_once(console: Console, second_count: int) -> None:
    page = console.open("functions?db=app")
    press(page, "Call tally")
    # The second click follows the response. Its time is set, so that a slow machine does no harm.
    double_click = """async (button, second) => {
        const click = (detail, timeStamp) => {
            const event = new MouseEvent("click", { detail, bubbles: true, cancelable: true });
            button.dispatchEvent(Object.defineProperty(event, "timeStamp", { value: timeStamp }));
        };
        click(1, 1e9);
        while (button.form.ariaBusy) await new Promise((resolve) => setTimeout(resolve, 10));
        click(second, 1e9 + 100);
        return button.form.ariaBusy;
    }"""
    call = page.get_by_role("button", name="Call", exact=True)
    assert call.evaluate(double_click, second_count) is None
    expect(page.get_by_role("group", name="Result")).to_have_text("1")
    call.press("Enter")
    expect(page.get_by_role("group", name="Result")).to_have_text("2")
    page.get_by_label("Arguments").fill('{"typed": 1}')
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog", name="Discard your changes?")).to_be_visible()


def test_a_job_that_somebody_has_retried_is_not_discarded(console: Console) -> None:
    with connect(console.url.removesuffix("/console"), "app", token="tok") as db:
        db.call("invite", {"addresses": ["ann@example.com"], "after": 3600})
    page = console.open("functions?db=app")
    job = page.get_by_role("row").filter(has_text="ann@")
    press(job, "Discard")
    other = console.open("functions?db=app").get_by_role("row").filter(has_text="ann@")
    press(other, "Run now")
    expect(other).to_contain_text("Failed")
    press(page.get_by_role("dialog"), "Discard")
    expect(page.get_by_text("the job has changed meanwhile")).to_be_visible()
    expect(job).to_contain_text("Failed")


def test_a_refusal_by_code_is_not_blamed_on_rules_or_permissions(console: Console) -> None:
    url = console.url.removesuffix("/console")
    with connect(url, "app", token="tok") as db, pytest.raises(NuntwistError):
        db.call("divide", {"total": 1, "parts": 0})
    page = console.open("access?db=app&tab=refusals")
    page.get_by_role("row").filter(has_text="divide").get_by_role("button").click()
    expect(page.get_by_role("dialog")).to_contain_text("The code of a plugin or of a function")
