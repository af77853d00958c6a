"""The examples in the console's Connect view run unchanged, whatever the database's rules."""

import subprocess
import sys

import pytest

from nuntwist.client import Admin, connect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.console import Console
from tests.support.browsers.console import console as console  # a fixture
from tests.support.browsers.console import node as node  # a fixture
from tests.support.processes.command_line import url
from tests.support.processes.harness import PASSWORD, USER, clean_environment

AUTH = '[auth]\nanonymous = "600/hour"\n'
NUMBERS = '[keys."notes/{id}"]\nlist = "anyone"\ncreate = "anyone"\nschema.type = "integer"\n'
ONLINE = '[keys."online/{id}"]\nlist = "anyone"\nwrite = "anyone"\nephemeral = true\n'
SHOUTS = '[keys."shouts/{id}"]\nlist = "anyone"\ncreate = "anyone"\nschema.type = "string"\n'
OWN = """[keys."names/{user}"]
read = "{user}"
write = "{user}"
schema = { type = "object", required = ["name"] }
"""
CASES = {
    "no rules": (None, "Hello from JavaScript"),
    "shared keys": (AUTH + NUMBERS + ONLINE + SHOUTS, "Hello from JavaScript"),
    "own keys": (AUTH + NUMBERS + OWN, "Hello from JavaScript"),
    "no users": (SHOUTS, "[]"),
    "nothing": (AUTH, "Connected as anon:"),
}


@pytest.mark.sample(2)
@pytest.mark.parametrize(("rules", "shown"), CASES.values(), ids=CASES)
def test_the_examples_work_when_pasted(console: Console, rules: str | None, shown: str) -> None:
    address = url(console.node)
    console.node.admin("drop-db d", "create-db d tok")
    if rules:
        Admin(address, USER, PASSWORD).set_rules("d", rules)
    page = console.open("connect?db=d")
    page.get_by_role("button", name="Create a user for the examples").click()
    expect(page.get_by_text("The examples log in as")).to_be_visible()
    script, python, curl = page.locator("pre").all_inner_texts()
    assert ("token" in script) == (rules is None)
    for command in ([sys.executable, "-c", python], ["sh", "-c", curl]):
        subprocess.run(command, check=True, timeout=60, env=clean_environment(no_proxy="*"))
    with connect(address, "d", token="tok") as db:
        stored = str(db.query("*"))
    assert "Hello from Python" in stored
    assert "Hello from curl" in stored
    page.goto(console.url.replace("console", "nuntwist.d.ts"))
    page.evaluate("() => { window.alert = console.error }")
    # The page shows a write before the node has accepted it, so wait for the end of the script.
    page.set_content(script.replace("</script>", 'document.title = "done";</script>'))
    expect(page).to_have_title("done")
    expect(page.locator("pre")).to_contain_text(shown)


def test_a_request_on_a_closing_socket_waits_and_logs_no_error(console: Console) -> None:
    console.node.create("closing", "t")
    script = """async () => {
        let socket;
        window.WebSocket = class extends WebSocket {
            constructor(...args) { socket = super(...args); }
        };
        const db = (await import("/nuntwist.js")).connect({ database: "closing", token: "t" });
        await db.set("key", 1);
        socket.close();
        return db.get("key");
    }"""
    assert console.open().evaluate(script) == 1
    assert console.complaints == []
