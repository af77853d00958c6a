"""An open page recovers without a reload from wrong rules and from a missing database."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from nuntwist.client import Admin
from tests.support.browsers.webdriver import Browser, Tab, in_one_browser
from tests.support.processes.command_line import nun_db, url
from tests.support.processes.harness import PASSWORD, USER, Process
from tests.support.processes.ports import free_ports

AUTH = '[auth]\nanonymous = "600/hour"\n'
KEYS = '[keys."cards/{id}"]\nlist = "anyone"\nwrite = "anyone"\npublish = "anyone"\n'
TYPO = KEYS.replace("cards", "crads")
PAGE = """
const { connect } = await import(args[0] + "/nuntwist.js");
window.visit = () => connect({ url: args[0], database: "site" });
window.db = visit();
window.seen = {};
window.errors = [];
window.logged = [];
console.error = (text, error) => logged.push(error.kind);
const fail = (error) => errors.push(error.kind);
db.watch("cards/*", (cards) => (seen.cards = [...cards.values()].join()), fail);
db.watch("cards/*", { count: true }, (count) => (seen.count = count), fail);
db.listen("cards/news", (key, value) => (seen.message = value), fail);
await db.increment("cards/1");
await db.set("cards/2", "here", { ephemeral: true });
"""
# The `online` event makes the client reconnect at once, so the tests do not wait for its back-off.
HURRY = "dispatchEvent(new Event('online'))"


def set_rules(node: Process, rules: str | None) -> None:
    Admin(url(node), USER, PASSWORD).set_rules("site", rules)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Process]:
    variables = {"NUN_HTTP_ADDR": f"127.0.0.1:{free_ports(1)[0]}"}
    with Process(tmp_path / "node", variables=variables) as node:
        node.create("site")
        set_rules(node, AUTH + KEYS)
        yield node


@pytest.fixture
def tab(any_browser: Browser, node: Process) -> Tab:
    tab = any_browser.open(any_browser.serve({"page.html": "<p>"}) + "/page.html")
    tab.run(PAGE, url(node))
    tab.wait_for("seen.cards === '1,here' && seen.count === 2")
    return tab


@in_one_browser
def test_a_page_recovers_when_the_rules_are_corrected(node: Process, tab: Tab) -> None:
    user = tab.evaluate("db.user")
    for rules, kind in ((AUTH + TYPO, "forbidden"), (None, "unauthorized"), (TYPO, "forbidden")):
        set_rules(node, rules)
        tab.wait_for("errors.length >= 3")
        assert tab.evaluate("[seen.cards, seen.count]") == ["", 0]
        set_rules(node, AUTH + KEYS)
        # The rules `TYPO` allow no anonymous users, so the client loses its user for a while. That
        # removes its ephemeral key, whose value is "here".
        cards = "1" if rules == TYPO else "1,here"
        tab.wait_for(f"{HURRY} && db.status === 'online' && seen.cards.startsWith(args[0])", cards)
        tab.wait_for("seen.count > 0")
        assert tab.evaluate("[errors.splice(0), db.user]") == [[kind] * 3, user]
    tab.wait_for(
        "(window.other ??= visit()).publish('cards/news', 1, { throttle: true }), seen.message"
    )


@in_one_browser
def test_a_page_recovers_when_its_database_is_restored_on_an_empty_node(
    node: Process, tab: Tab, tmp_path: Path
) -> None:
    archive = str(tmp_path / "archive")
    login = {"NUN_URL": url(node), "NUN_USER": USER, "NUN_PWD": PASSWORD}
    assert nun_db("backup", archive, **login).returncode == 0
    tab.run("await db.set('cards/3', 'after the backup')")
    node.stop()
    with Process(tmp_path / "fresh", variables={"NUN_HTTP_ADDR": node.variables["NUN_HTTP_ADDR"]}):
        tab.run("window.sum = db.increment('cards/1')")
        tab.wait_for(f"{HURRY} && logged.includes('not_found')")
        assert tab.evaluate("[db.status, db.pending]") == ["offline", 1]
        assert nun_db("restore", archive, **login).returncode == 0
        tab.wait_for(f"{HURRY} && seen.cards === '2,here' && seen.count === 2")
        assert tab.evaluate("[await sum, errors, logged]") == [2, [], ["not_found"]]
