"""Writes in the outbox run once and in order when storage fails or the user leaves the page."""

import uuid
from collections.abc import Iterator

import pytest

from tests.support.browsers.webdriver import Browser, Tab
from tests.support.processes.command_line import url
from tests.support.processes.harness import Process
from tests.support.processes.wire import create_with_rules

RULES = """
auth.anonymous = "1000/second"
[keys."{test}/{id}"]
list = "anyone"
write = "anyone"
rate = "10000/second"
"""
PAGE = """<!doctype html><link rel="icon" href="data:,"><script type="module">
import { connect } from "NODE/nuntwist.js";
Object.assign(window, { n: "TEST/n", title: "TEST/title", errors: [], isOnline: true });
let socket;
window.WebSocket = function (url) {
  socket = isOnline ? new Native(url) : { close() {} };
  const made = socket;
  if (!isOnline) setTimeout(() => made.onclose());
  return made;
};
const databases = new Set();
const { transaction } = IDBDatabase.prototype;
IDBDatabase.prototype.transaction = function (...all) {
  databases.add(this);
  return transaction.apply(this, all);
};
const open = indexedDB.open.bind(indexedDB);
const refuse = () => { throw new Error("planted"); };
const { setInterval } = window;
const shortenTimeouts = () => (window.setInterval = (call, ms) => setInterval(call, ms / 10));
window.faults = {
  closed: () => databases.forEach((database) => database.close()),
  lost() { faults.closed(); IDBFactory.prototype.open = refuse; },
  neverOpens() { shortenTimeouts(); IDBFactory.prototype.open = () => ({}); },
  noDeletions() { IDBObjectStore.prototype.delete = refuse; },
  full() { Storage.prototype.setItem = refuse; },
  async hangs() {
    shortenTimeouts();
    for (const { name } of await indexedDB.databases()) {
      const database = await resultOf(open(name));
      const names = [...database.objectStoreNames];
      const store = database.transaction(names, "readwrite").objectStore(names[0]);
      const spin = () => window.isRepaired || (store.get(0).onsuccess = spin);
      spin();
    }
  },
};
window.repair = () => { window.isRepaired = true; IDBFactory.prototype.open = open; };
const resultOf = (request) =>
  new Promise((resolve) => (request.onsuccess = () => resolve(request.result)));
window.until = async (holds) => {
  while (!(await holds())) await new Promise((resolve) => setTimeout(resolve, 5));
};
window.stored = (count) => until(async () => {
  const database = await resultOf(open("nuntwist outbox"));
  const records = await resultOf(database.transaction("writes").objectStore("writes").getAll());
  database.close();
  return records.filter((record) => record.method).length === count;
});
window.journal = () =>
  Object.keys(localStorage).filter((name) => /journal/.test(name)).map((key) => localStorage[key]);
window.locks = (count) => until(async () => (await navigator.locks.query()).held.length === count);
window.start = (settings) => {
  window.db = connect({ database: "open", url: "NODE", ...settings });
  db.onerror = (error) => errors.push(error.kind);
  return until(() => db.status === (isOnline ? "online" : "offline"));
};
window.offline = () => { isOnline = false; socket.onclose(); };
window.online = () => {
  isOnline = true;
  dispatchEvent(new Event("online"));
  return until(() => db.status === "online");
};
window.write = (text) => Promise.all([db.increment(n), db.set(title, text)]).then(
  () => "done", (error) => error.kind);
window.result = async () => [await db.get(n), await db.get(title), ...errors];
</script><script>const Native = WebSocket;</script>"""
WRITE_OFFLINE = "offline(); window.outcome = write('old'); await stored(2);"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    with Process(tmp_path_factory.mktemp("node")) as node:
        create_with_rules(node, "open", RULES)
        yield node


@pytest.fixture
def address(any_browser: Browser, node: Process) -> str:
    page = PAGE.replace("NODE", url(node)).replace("TEST", uuid.uuid4().hex)
    return any_browser.serve({"page.html": page, "away.html": "<p>Away"}) + "/page.html"


def open_page(browser: Browser, address: str) -> Tab:
    tab = browser.open(address)
    # WebKit's driver may return before the page's module has run.
    tab.wait_for("!!window.start")
    return tab


@pytest.fixture
def tab(any_browser: Browser, address: str) -> Tab:
    tab = open_page(any_browser, address)
    tab.run("await start()")
    return tab


def after_reload(tab: Tab, script: str = "") -> object:
    """Reload, wait until the outbox is empty, and return the counter, the title and the errors."""
    tab.reload()
    tab.run(f"{script}; await locks(0); await start(); await stored(0);")
    assert tab.evaluate("journal()") == []
    return tab.evaluate("result()")


@pytest.mark.sample(3)
@pytest.mark.parametrize("fault", ["closed", "lost", "hangs", "noDeletions"])
def test_writes_run_once_when_indexeddb_fails(tab: Tab, fault: str) -> None:
    tab.run(f"{WRITE_OFFLINE} await faults.{fault}(); await online(); await write('new');")
    tab.wait_for("db.durable === args[0]", fault == "closed")
    assert after_reload(tab) == [2, "new"]


def test_without_indexeddb_the_journal_records_sent_writes_and_stores_new_ones(tab: Tab) -> None:
    tab.run(
        f"""{WRITE_OFFLINE} faults.lost();
        const {{ send }} = Native.prototype;
        Native.prototype.send = function (text) {{
          send.call(this, text);
          if (text.includes('"old"')) this.onmessage = () => (window.isAnswered = true);
        }};
        online(); await until(() => window.isAnswered); offline(); write("new");"""
    )
    assert after_reload(tab) == [2, "new"]


def test_a_write_is_not_sent_until_a_store_can_mark_it_as_sent(tab: Tab) -> None:
    tab.run(f"{WRITE_OFFLINE} faults.lost(); faults.full(); await online();")
    assert tab.evaluate("[db.pending, db.durable]") == [2, False]
    assert tab.run("repair(); return outcome;") == "done"
    assert after_reload(tab) == [1, "old"]


def test_a_write_that_was_marked_as_sent_but_never_sent_does_not_expire(tab: Tab) -> None:
    tab.run(
        f"""{WRITE_OFFLINE} const {{ put }} = IDBObjectStore.prototype;
        IDBObjectStore.prototype.put = function (...all) {{
          offline(); faults.lost();
          return put.apply(this, all);
        }};
        online(); await until(() => !db.durable);"""
    )
    assert after_reload(tab, "const { now } = Date; Date.now = () => now() + 3e9") == [1, "old"]


def test_the_journal_is_limited_in_size_and_emptied_when_indexeddb_recovers(tab: Tab) -> None:
    script = """offline(); faults.lost();
        for (const letter of "abc") db.set(title, letter.repeat(700000));
        await until(() => !db.durable); return journal().length;"""
    assert tab.run(script) == 2
    tab.run("repair(); await stored(3); await until(() => !journal().length);")


def test_sign_out_clears_the_journal(tab: Tab) -> None:
    tab.run(f"{WRITE_OFFLINE} faults.lost(); write('new'); await until(() => journal().length);")
    assert tab.run("db.signOut(); return journal();") == ["null", "null"]
    assert after_reload(tab) == [None, None]


@pytest.mark.sample(3)
@pytest.mark.parametrize("fault", ["hangs", "neverOpens"])
def test_a_page_with_a_cache_starts_although_indexeddb_hangs(tab: Tab, fault: str) -> None:
    watch = "await start({ persist: true }); return new Promise((show) => db.watch(title, show));"
    tab.run(f"await write('old'); await stored(0); db.close(); {watch}")
    tab.reload()
    assert tab.run(f"await faults.{fault}(); {watch}") == "old"


def test_a_write_before_indexeddb_has_opened_runs_once(tab: Tab) -> None:
    tab.reload()
    tab.run("faults.neverOpens(); isOnline = false; start(); write('early');")
    tab.reload()
    items = tab.evaluate("{ ...localStorage }")
    assert after_reload(tab) == [1, "early"]
    # The client saved the write in localStorage, and deleted it there later. A browser crash can
    # undo that deletion, so put the items back: the write must not run a second time.
    tab.run("Object.assign(localStorage, args[0])", items)
    assert after_reload(tab) == [1, "early"]


@pytest.mark.sample(3)
@pytest.mark.parametrize("leaving", ["reload", "away"])
@pytest.mark.parametrize("network", ["online", "offline"])
def test_a_write_in_pagehide_runs_once(
    any_browser: Browser, address: str, tab: Tab, network: str, leaving: str
) -> None:
    other = open_page(any_browser, address)
    other.run("await start()")
    tab.run(f"{network}(); addEventListener('pagehide', () => write('last'));")
    if leaving == "reload":
        tab.reload()
    else:
        tab.goto(address.replace("page.html", "away.html"))
    # Firefox closes a page's sockets before `pagehide`, so the write is sent only by the next page
    # that loads. Other browsers must send it at once.
    if network == "online" and any_browser.name != "firefox":
        other.wait_for("await db.get(title) === 'last'")
    assert after_reload(other) == [1, "last"]


@pytest.mark.sample(3)
@pytest.mark.parametrize("is_adopted", [False, True])
def test_a_page_restored_from_the_back_forward_cache_does_not_repeat_its_writes(
    any_browser: Browser, address: str, tab: Tab, is_adopted: bool
) -> None:
    """The events are simulated, because a browser may decline to use its back/forward cache."""
    tab.run(
        """offline(); faults.lost(); dispatchEvent(new Event("pagehide"));
        window.outcome = write("last");"""
    )
    if is_adopted:
        assert after_reload(open_page(any_browser, address)) == [1, "last"]
    script = "repair(); dispatchEvent(new Event('pageshow')); await online(); return outcome;"
    assert tab.run(script) == ("outcome_unknown" if is_adopted else "done")
    assert after_reload(tab) == [1, "last"]


@pytest.mark.sample(3)
@pytest.mark.parametrize("last", ["open", "closed"])
def test_writes_adopted_from_a_closed_tab_are_ordered_by_time_with_the_others(
    any_browser: Browser, address: str, tab: Tab, last: str
) -> None:
    tab.run("window.shown = []; db.watch(title, (text) => shown.push(text)); await result();")
    closed = open_page(any_browser, address)
    closed.run("await start()")
    tab.run("offline(); write('first');")
    closed.run("offline(); write('closed'); await stored(4);")
    closed.close()
    if last == "open":
        tab.run("write('open')")
    assert tab.run("await locks(1); await online(); return db.get(title);") == last
    assert tab.evaluate("shown.filter(Boolean)") == ["first", last]
