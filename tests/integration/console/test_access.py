"""The Access view of the console, in Chromium."""

import pytest

from nuntwist.client import Admin, Forbidden, Invalid, RateLimited, TooLarge, connect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.console import Console, check_accessible, press
from tests.support.browsers.console import console as console  # a fixture
from tests.support.browsers.console import node as node  # a fixture
from tests.support.processes.command_line import url
from tests.support.processes.harness import PASSWORD, USER, Process

HOSTILE = "<img/src=x/onerror=alert(1)>"
RULES = f"""# {HOSTILE}
[auth]
anonymous = "600/hour"

[keys."notes/{{id}}"]
list = "anyone"
create = "anyone"
schema.type = "string"

[keys."plans/{{id}}"]
list = "role planner"
"""


@pytest.fixture
def admin(node: Process) -> Admin:
    """The admin of a node whose database ``d`` is new and has no rules."""
    node.admin("drop-db d", "create-db d tok")
    return Admin(url(node), USER, PASSWORD)


def test_the_rules_editor_marks_the_line_of_an_error_and_saves_valid_rules(
    console: Console, admin: Admin
) -> None:
    console.node.admin("use-db d tok", "set notes/1 5")
    page = console.open("access?db=d")
    area = page.get_by_label("Rules", exact=True)
    expect(page.get_by_text("This database has no rules")).to_be_visible()
    for line, wrong in (
        (11, 'list = "nobody"'),
        (11, 'lisst = "anyone"'),
        (3, "anonymous = = 5"),
        (8, 'schema.type = "text"'),
        (9, "schema.maxLenght = 5"),
        (9, 'schema.maxLength = "5"'),
        (10, '[keys."notes/{other}"]'),
    ):
        lines = RULES.splitlines()
        lines[line - 1] = wrong
        area.fill("\n".join(lines))
        page.keyboard.press("Control+s")
        expect(page.locator(".marked")).to_have_text(wrong)
        expect(page.get_by_role("alert")).to_contain_text(f"see line {line}.")
    check_accessible(page)
    assert admin.get_rules("d") is None
    area.fill(RULES)
    page.get_by_role("link", name="Refusals").click()
    page.get_by_role("link", name="Rules").click()
    expect(area).to_have_value(RULES)
    press(page, "Save rules")
    expect(page.get_by_text("In force", exact=True)).to_be_visible()
    assert admin.get_rules("d") == RULES
    press(page, "Check stored values")
    expect(page.get_by_role("listitem")).to_contain_text("notes/1")
    page.get_by_label("Key or pattern").fill("plans/1")
    page.keyboard.press("Enter")
    expect(page.get_by_text('"role planner" does not hold')).to_be_visible()
    page.get_by_label("Roles").fill("planner")
    page.keyboard.press("Enter")
    expect(page.get_by_text("Allowed.", exact=True)).to_be_visible()
    page.get_by_role("link", name="Show the rule").click()
    expect(page.locator(".marked")).to_have_text('[keys."plans/{id}"]')
    expect(page.get_by_label("Roles")).to_have_value("planner")
    assert page.locator("main img").count() == 0


def test_the_rules_tester_accepts_claims_and_query_options(console: Console, admin: Admin) -> None:
    rules = RULES.replace("[auth]", '[auth]\nclaims = ["plan"]')
    settings = 'order_by = ["at"]\nrequire = ["claims.plan == 2"]'
    admin.set_rules("d", rules.replace('schema.type = "string"', settings) + "#\n" * 100)
    page = console.open("access?db=d")
    expect(page.get_by_text("In force", exact=True)).to_be_visible()
    # The editor grows to the length of the rules, and the Save button stays visible.
    assert page.locator(".toml").evaluate("one => one.scrollHeight - one.clientHeight") == 0
    expect(page.get_by_role("button", name="Save rules")).to_be_in_viewport()
    for action, key, label, refused, allowed in (
        ("list", "notes/*", "Query options", '{"where": {"a": 1}}', '{"order_by": "at"}'),
        ("create", "notes/1", "Claims", '{"plan": 1}', '{"plan": 2}'),
    ):
        page.get_by_label("Action").select_option(action)
        page.get_by_label("Key or pattern").fill(key)
        for text, verdict in ((refused, "Refused."), (allowed, "Allowed."), ("{", "must be JSON")):
            page.get_by_label(label).fill(text)
            page.keyboard.press("Enter")
            expect(page.locator("form")).to_contain_text(verdict)


def test_connected_visitors_are_listed_beside_the_users(console: Console, admin: Admin) -> None:
    console.node.create("d2")
    for name in ("d", "d2"):
        admin.set_rules(name, RULES)
    with connect(url(console.node), "d") as visitor, connect(url(console.node), "d2") as other:
        for one in (visitor, other):
            one.get("notes/1")
        page = console.open("access?db=d&tab=users")
        expect(page.get_by_text("1 visitor is connected")).to_be_visible()
        expect(page.get_by_role("table", name="Visitors")).to_contain_text(f"{visitor.user}")
        check_accessible(page)
        page.get_by_role("link", name="Show the sessions").click()
        expect(page.get_by_label("Find sessions")).to_have_value("d")


def test_check_values_links_to_each_value_that_breaks_the_rules(
    console: Console, admin: Admin
) -> None:
    console.node.admin("use-db d tok", "set notes/bad 5", "set notes/good fine")
    console.node.admin("use-db d tok", f"set notes/long {'x' * 70_000}")
    admin.set_rules("d", RULES)
    page = console.open("data?db=d")
    page.get_by_role("link", name="Check values").click()
    expect(page.get_by_text("would refuse 1 stored value.")).to_be_visible()
    expect(page.get_by_text("max_bytes is too low for 1 stored value.")).to_be_visible()
    page.get_by_role("link", name="notes/bad").click()
    expect(page.get_by_label("Value", exact=True)).to_have_value("5")


def test_the_editor_asks_before_rules_are_removed_overwritten_or_left_unsaved(
    console: Console, admin: Admin
) -> None:
    admin.set_rules("d", RULES)
    page = console.open("access?db=d")
    area = page.get_by_label("Rules", exact=True)
    area.fill("")
    press(page, "Save rules")
    expect(page.get_by_role("dialog")).to_contain_text("Remove the rules?")
    press(page, "Cancel")
    admin.set_rules("d", RULES + "# newer")
    area.fill(RULES + "# mine")
    press(page, "Save rules")
    expect(page.get_by_role("dialog")).to_contain_text("Replace the newer rules?")
    press(page, "Cancel")
    may_leave = "dispatchEvent(new Event('beforeunload', { cancelable: true }))"
    assert not page.evaluate(may_leave)
    press(page, "Discard")
    expect(area).to_have_value(RULES + "# newer")
    assert page.evaluate(may_leave)


def test_a_refusal_links_to_the_rule_that_caused_it(console: Console, admin: Admin) -> None:
    admin.set_rules("d", RULES)
    page = console.open("access?db=d&tab=refusals")
    expect(page.get_by_text("Nobody was refused")).to_be_visible()
    with connect(url(console.node), "d") as visitor:
        with pytest.raises(Forbidden):
            visitor.get("plans/<b>bold")
        with pytest.raises(Invalid):
            visitor.set("notes/1", 5)
    console.node.post(f"use-db {HOSTILE} tok")
    rows = page.get_by_role("row")
    expect(rows.filter(has_text=HOSTILE)).to_contain_text("There is no such database")
    check_accessible(page)
    rows.filter(has_text="notes/1").get_by_role("button").click()
    expect(page.get_by_role("dialog")).to_contain_text("The value is not what the rule allows")
    page.keyboard.press("Escape")
    rows.filter(has_text="plans/<b>bold").get_by_role("button").click()
    expect(page.get_by_role("dialog")).to_contain_text('"role planner" does not hold')
    check_accessible(page)
    assert page.locator("main img, b").count() == 0
    page.get_by_role("link", name="Show the rule").click()
    expect(page.locator(".marked")).to_have_text('[keys."plans/{id}"]')


def test_an_exceeded_size_or_rate_limit_links_to_its_line_in_the_rules(
    console: Console, admin: Admin
) -> None:
    rules = RULES.replace("schema.type", 'rate = "1/hour"\nschema.type')
    admin.set_rules("d", rules + 'create = "anyone"\nmax_bytes = 20\n')
    with connect(url(console.node), "d") as visitor:
        with pytest.raises(TooLarge):
            visitor.set("plans/long", "x" * 30)
        visitor.set("notes/first", "one")
        with pytest.raises(RateLimited):
            visitor.set("notes/second", "two")
    page = console.open("access?db=d")
    for reason, advice, line in (
        ("20 bytes", "longer than max_bytes", "max_bytes = 20"),
        ("1/hour", "may try again later", 'rate = "1/hour"'),
    ):
        page.get_by_role("link", name="Refusals").click()
        page.get_by_role("row").filter(has_text=reason).get_by_role("button").click()
        expect(page.get_by_role("dialog")).to_contain_text(advice)
        page.get_by_role("link", name="Show the rule").click()
        expect(page.locator(".marked")).to_have_text(line)


def test_a_user_gets_a_token_and_permissions_and_is_removed(console: Console, admin: Admin) -> None:
    # The two users' names differ only by a trailing semicolon. A classic command drops that
    # semicolon, so the console would change the wrong user if it sent one.
    name, node = f"{HOSTILE};", console.node
    admin.create_user("d", HOSTILE, "other", "r *")
    page = console.open("access?db=d&tab=users")

    def new_token() -> str:
        token: str = page.locator(".token").inner_text()
        press(page, "Done")
        return token

    def ask(login: str, command: str) -> bytes:
        with node.tcp() as client:
            client.send(f"use-db d {login}\n{command}\n".encode())
            return client.line() + client.line()

    press(page, "New user")
    page.get_by_label("Name", exact=True).fill(HOSTILE)
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("already")
    check_accessible(page)
    page.get_by_label("Name", exact=True).fill(name)
    page.keyboard.press("Enter")
    first = new_token()
    assert b"denied" in ask(f"{name} {first}", "set a 1")
    row = page.get_by_role("row").filter(has_text=name)
    row.get_by_role("button", name="Permissions").click()
    page.get_by_role("textbox", name="Permissions").fill("rw a")
    page.keyboard.press("Enter")
    expect(row).to_contain_text("rw a")
    row.get_by_role("button", name="New token").click()
    press(page, "Replace token")
    assert ask(f"{name} {new_token()}", "set a 1") == b"ok \nok \n"
    assert b"Invalid token" in ask(f"{name} {first}", "ping")
    page.get_by_role("button", name="New token").first.click()
    press(page, "Replace token")
    assert ask(new_token(), "set a 2") == b"ok \nok \n"
    check_accessible(page)
    press(page, f"Remove {name}")
    press(page, "Remove")
    expect(row).to_have_count(0)
    assert b"value 2" in ask(f"{HOSTILE} other", "get a")
    assert page.locator("main img").count() == 0
