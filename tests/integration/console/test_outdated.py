"""The console claims nothing that it does not know."""

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.console import (
    Console,
    Stored,
    check_accessible,
    edit,
    press,
    save,
)
from tests.support.browsers.console import console as console  # a fixture
from tests.support.browsers.console import node as node  # a fixture
from tests.support.browsers.console import stored as stored  # a fixture
from tests.support.processes.harness import Process
from tests.support.processes.replica_set import Nodes

OPEN = '[keys."notes/{id}"]\nlist = "anyone"\n'
CLOSED = '[keys."notes/{id}"]\nlist = "role staff"\n'


@contextmanager
def hung(node: Process) -> Iterator[None]:
    node.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        node.send_signal(signal.SIGCONT)


def test_a_killed_node_is_not_shown_as_a_connected_primary(
    console: Console, tmp_path: Path
) -> None:
    with Nodes(tmp_path) as nodes:
        nodes.keep_http_ports()
        primary = nodes.form()
        console.node = nodes.processes[primary]
        page = console.open("node")
        members = page.get_by_role("table", name="Members and readers")
        own = members.get_by_role("row").filter(has_text="This node")
        expect(own).to_contain_text("PrimaryConnected")
        nodes.kill(primary)
        banner = page.locator(".banner")
        expect(banner).to_contain_text("This view may be out of date")
        named = [address in banner.inner_text() for address in nodes.addresses]
        assert named == [place != primary for place in range(3)]
        for claim in ("Primary", "Secondary", "Connected", "In sync"):
            assert claim not in members.inner_text()
        check_accessible(page)
        nodes.start(primary)
        expect(own).to_contain_text("Connected")
        expect(banner).to_be_empty()


def test_a_node_without_a_majority_is_not_a_lost_connection(
    console: Console, tmp_path: Path
) -> None:
    with Nodes(tmp_path, 2) as nodes:
        primary = nodes.form()
        console.node = nodes.processes[1 - primary]
        page = console.open("node")
        banner = page.locator(".banner")
        nodes.kill(primary)
        expect(banner).to_contain_text("The node responds, but is unavailable: no primary is known")
        nodes.kill(1 - primary)
        expect(banner).to_contain_text("The connection to the node is lost")


def test_another_node_is_linked_only_if_it_differs_in_the_host_alone(console: Console) -> None:
    cases = [
        ("https://a:3013/console#/node", "a:3014", "b:3014", "https://b:3013/console#/node"),
        ("http://[::1]/console", "[::1]:3014", "[::2]:3014", "http://[::2]/console"),
        ("https://proxy/console", "a:3014", "b:3014", None),
        ("http://a:3013/console", "a:3014", "a:3024", None),
    ]
    script = """async (cases) => {
        const { consoleUrl } = await import("/console/banner.js");
        return cases.map(([page, own, other]) => consoleUrl(page, own, other));
    }"""
    found = console.open().evaluate(script, [list(case) for case in cases])
    assert found == [case[-1] for case in cases]


def test_a_save_to_a_hung_node_has_an_unknown_outcome(stored: Stored, node: Process) -> None:
    stored.client.set("k", 1)
    stored.admin.set_rules(stored.name, OPEN)
    page, rules = stored.open("data"), stored.open("access")
    edit(page, "k").fill("[2]")
    in_force = rules.get_by_text("In force", exact=True)
    expect(in_force).to_be_visible()
    with hung(node):
        press(page, "Save")
        expect(rules.locator(".banner")).to_contain_text("The node does not respond")
        expect(in_force).to_have_count(0)
        expect(page.get_by_role("alert")).to_contain_text("the outcome is unknown")
    # The node may or may not run the request of a browser that has given up.
    stored.client.set("k", [2])
    expect(page.get_by_text("The key now has the value that you typed")).to_be_visible()
    expect(page.get_by_role("alert")).to_have_count(0)
    expect(in_force).to_be_visible()
    save(page, "Cancel")


def test_the_states_of_a_hung_node_are_unknown_until_it_responds(
    stored: Stored, node: Process
) -> None:
    stored.admin.set_rules(stored.name, OPEN)
    live, rules = stored.open("live"), stored.open("access")
    rules.get_by_label("Key or pattern").fill("notes/1")
    press(rules, "Check")
    claims = [live.get_by_text("Listening"), rules.locator("form .notice.good")]
    for claim in claims:
        expect(claim).to_be_visible()
    with hung(node):
        for claim in claims:
            expect(claim).to_have_count(0)
        expect(live.locator(".footer")).to_contain_text("Unknown")
    for claim in claims:
        expect(claim).to_be_visible()


def test_the_error_of_a_gateway_is_an_unknown_outcome(stored: Stored) -> None:
    stored.client.set("k", 1)
    page = stored.open("data")
    edit(page, "k").fill("2")
    page.route("**/set", lambda route: route.fulfill(status=504, body="Gateway Timeout"))
    press(page, "Save")
    expect(page.get_by_role("alert")).to_contain_text("the outcome is unknown")


def test_a_token_is_shown_if_the_response_to_its_change_is_lost(stored: Stored) -> None:
    page = stored.open("access", "tab=users")
    press(page, "New token")
    page.evaluate(
        """() => {
            const { send } = WebSocket.prototype;
            WebSocket.prototype.send = function (text) {
                send.call(this, text);
                if (!text.includes("set-token")) return;
                this.onmessage = () => this.close();
            };
        }"""
    )
    press(page, "Replace token")
    expect(page.get_by_text("If it has made the change, this is the token")).to_be_visible()
    check_accessible(page)
    stored.console.node.select(stored.name, page.locator(".token").inner_text()).close()


def test_a_dropped_database_is_not_a_lost_connection(stored: Stored) -> None:
    page, listing = stored.open("data"), stored.open("databases")
    link = listing.get_by_role("link", name=stored.name, exact=True)
    expect(link).to_be_visible()
    expect(page.get_by_text("No keys yet")).to_be_visible()
    stored.admin.drop_database(stored.name)
    expect(page.get_by_text("No such database", exact=True)).to_be_visible()
    assert page.locator(".banner").inner_text() == ""
    assert page.locator(".connection").inner_text() == "Connected"
    expect(link).to_have_count(0)


def test_the_rules_and_the_verdicts_follow_the_node(stored: Stored) -> None:
    stored.admin.set_rules(stored.name, OPEN)
    page = stored.open("access")
    area = page.get_by_label("Rules", exact=True)
    press(page, "Check stored values")
    expect(page.get_by_text("All stored values fit")).to_be_visible()
    page.get_by_label("Key or pattern").fill("notes/1")
    press(page, "Check")
    expect(page.get_by_text("Allowed.", exact=True)).to_be_visible()
    stored.admin.set_rules(stored.name, CLOSED)
    press(page, "Load the new rules")
    expect(area).to_have_value(CLOSED)
    expect(page.get_by_text("All stored values fit")).to_have_count(0)
    expect(page.get_by_text("Refused.", exact=True)).to_be_visible()
    area.fill("# mine")
    stored.admin.set_rules(stored.name, None)
    expect(page.get_by_text("Somebody has changed the rules")).to_be_visible()
    expect(page.locator("form")).to_contain_text("This database has no rules")
    expect(page.get_by_text("In force", exact=True)).to_have_count(0)
    expect(area).to_have_value("# mine")
