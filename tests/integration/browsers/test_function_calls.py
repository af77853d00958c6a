"""A function call from a browser runs once, even if the tab closes before the response."""

import json
import time
from collections.abc import Callable, Iterator

import pytest

from tests.support.browsers.webdriver import Browser, Tab, in_one_browser
from tests.support.processes.command_line import is_refused, nun_db, url
from tests.support.processes.harness import PASSWORD, USER, Process
from tests.support.processes.wire import create_with_rules

FUNCTIONS = """
from nuntwist.app import App, Refused

app = App()

@app.transaction
def append(context, word: str) -> list[str]:
    if not word:
        raise Refused("The word is empty.")
    key = f"words/{context.user}"
    words = [*(context.get(key) or []), word]
    context.set(key, words)
    return words
"""
RULES = """
auth.anonymous = "1000/second"
functions.append.call = "anyone"
keys."words/{user}".read = "{user}"
[keys."notes/{user}/{id}"]
list = "{user}"
write = "{user}"
updated = "edited"
order_by = ["edited"]
"""
PAGE = """<!doctype html><link rel="icon" href="data:,"><script type="module">
import { connect } from "NODE/nuntwist.js";
// The clock of the device is a day ahead.
const { now } = Date;
Date.now = () => now() + 86_400_000;
class Socket extends WebSocket {
  constructor(address) {
    if (window.isOffline) return { close() {} };
    super(address);
    window.socket = this;
  }
}
const resultOf = (request) =>
  new Promise((resolve) => (request.onsuccess = () => resolve(request.result)));
window.stored = async () => {
  const database = await resultOf(indexedDB.open("nuntwist outbox"));
  const records = await resultOf(database.transaction("writes").objectStore("writes").getAll());
  database.close();
  return records.filter((record) => record.method).length;
};
window.errors = [];
window.start = () => {
  window.db = connect({ database: "app", url: "NODE", WebSocket: Socket });
  db.onerror = (error, write) => errors.push([write.params.name, error.message]);
};
</script>"""
FAULTS = {
    "unsent": "window.isOffline = true; socket.onclose();",
    "request lost": "socket.send = () => {};",
    "answer lost": "window.answers = 0; socket.onmessage = () => answers++;",
}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    folder = tmp_path_factory.mktemp("application")
    (folder / "functions.py").write_text(FUNCTIONS)
    (folder / "rules.toml").write_text(RULES)
    (folder / "public").mkdir()
    with Process(tmp_path_factory.mktemp("node"), "--app", str(folder)) as node:
        create_with_rules(node, "app", RULES)
        yield node


@pytest.fixture
def open_tab(any_browser: Browser, node: Process) -> Callable[[], Tab]:
    origin = any_browser.serve({"page.html": PAGE.replace("NODE", url(node))})

    def open_tab() -> Tab:
        tab = any_browser.open(f"{origin}/page.html")
        tab.wait_for("window.start && !(await navigator.locks.query()).held.length")
        tab.run("start()")
        tab.wait_for("db.status === 'online'")
        return tab

    return open_tab


@pytest.mark.sample(3)
@pytest.mark.parametrize("fault", FAULTS)
def test_the_calls_of_a_closed_tab_run_once_and_in_order(
    open_tab: Callable[[], Tab], fault: str
) -> None:
    first = open_tab()
    first.run(FAULTS[fault])
    first.run("for (const word of ['a', '', 'b']) db.call('append', { word }).catch(() => {});")
    first.wait_for("(await stored()) === 3")
    if fault == "answer lost":
        first.wait_for("answers === 3")
    first.close()
    second = open_tab()
    assert second.evaluate("db.call('append', { word: 'c' })") == ["a", "b", "c"]
    assert second.evaluate("errors") == [["append", "The word is empty."]]
    second.wait_for("(await stored()) === 0")
    assert second.evaluate("db.call('append', { word: 1 }).catch((e) => e.data.path)") == "/word"


@in_one_browser
def test_a_pending_write_shows_the_time_of_the_node(open_tab: Callable[[], Tab]) -> None:
    tab = open_tab()
    tab.run(
        """for (const id of "ab") await db.set(`notes/${db.user}/${id}`, { id });
        db.watch(`notes/${db.user}/*`, { order_by: "edited" }, (found) => {
          window.notes = [...found.values()];
        });"""
    )
    tab.wait_for("window.notes && db.now() > notes[1].edited")
    tab.run(FAULTS["request lost"] + "db.merge(`notes/${db.user}/a`, {}).catch(() => {});")
    tab.wait_for("notes[1].id === 'a'")
    assert tab.evaluate("notes[0].edited < notes[1].edited && notes[1].edited <= db.now()")
    assert tab.evaluate("db.now()") / 1000 == pytest.approx(time.time(), abs=3600)


def test_the_command_line_calls_a_function(node: Process) -> None:
    command = ("-u", USER, "-p", PASSWORD, "--host", url(node), "call", "-d", "app", "append")
    assert nun_db(*command, '{"word":"a"}').stdout == '["a"]\n'
    assert json.loads(nun_db(*command, '{"word":"b"}', "--json").stdout) == {"value": ["a", "b"]}
    is_refused(nun_db(*command, '{"word":""}'), "The word is empty")
    is_refused(nun_db(*command, '"a"'), "must be a JSON object")
