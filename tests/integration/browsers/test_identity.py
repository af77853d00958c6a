"""A visitor keeps its user, outbox and cache when node addresses or browser storage change."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from nuntwist.client import connect
from nuntwist.net.http.nuntwist_js import module_response
from tests.support.browsers.webdriver import Browser, Tab, in_one_browser
from tests.support.processes.fault_proxy import FaultProxy
from tests.support.processes.harness import Process
from tests.support.processes.wire import create_with_rules

RELEASED = Path(__file__).parents[2] / "recorded/releases/1.1.0/client"
"""The JavaScript client of version 1.1.0, whose stored users and writes must stay readable."""
RULES = """
auth.anonymous = "6000/hour"

[keys."counts/{id}"]
read = "anyone"
write = "anyone"
"""
# The steps of the tests, which run in a page or in a web worker. Each step returns the user's id
# and the value of that user's counter.
STEPS = """
const open = async (url, version) =>
  (await import(`/${version}/nuntwist.js`)).connect({ database: "site", url, persist: true });
const resultOf = (call) => new Promise((done) => (call.onsuccess = () => done(call.result)));
const isStored = async (prefix, store) => {
  for (const { name } of await indexedDB.databases()) {
    if (!name.startsWith(prefix)) continue;
    const database = await resultOf(indexedDB.open(name));
    const count = await resultOf(database.transaction(store).objectStore(store).count());
    database.close();
    if (count) return true;
  }
};
// WebKit may never close the connection of a worker that a reload ends while it uses IndexedDB,
// which blocks the database. So a step ends only when these operations have ended.
const unfinished = new Set();
const track = ({ prototype }, method, endings) => {
  const begin = prototype[method];
  prototype[method] = function (...args) {
    const operation = begin.apply(this, args);
    unfinished.add(operation);
    const finish = () => unfinished.delete(operation);
    for (const type of endings) operation.addEventListener(type, finish);
    return operation;
  };
};
track(IDBFactory, "open", ["success", "error"]);
track(IDBDatabase, "transaction", ["complete", "abort"]);
const steps = {
  async read(db, key) {
    await new Promise((done) => db.watch(key, done));
    while (!(await isStored("nuntwist cache", "heads")));
    return db.get(key);
  },
  async increment(db, key) {
    db.increment(key).catch(() => {});
    const shown = await new Promise((done) => db.watch(key, done));
    while (!(await isStored("nuntwist outbox", "writes")));
    return shown;
  },
};
globalThis.step = async (name, url, version = "new") => {
  const db = await open(url, version);
  if (name === "forget" || name === "signOut") db.signOut({ forget: name === "forget" });
  await db.ready;
  const value = await (steps[name] ?? steps.read)(db, `counts/${db.user}`);
  db.close();
  while ((await navigator.locks.query()).held.length || unfinished.size);
  return { user: db.user, value: value ?? 0, durable: db.durable };
};
globalThis.onmessage = async ({ data }) => postMessage(await step(...data));
globalThis.inWorker = (...args) => {
  const worker = new Worker("/steps.js", { type: "module" });
  worker.postMessage(args);
  return new Promise((done) => (worker.onmessage = ({ data }) => done(data)));
};
"""
HOSTS = {
    "page": "return step(...args)",
    "worker": "return inWorker(...args)",
    "forbidden": """
        Object.defineProperty(window, "localStorage", { get() { throw new Error("forbidden"); } });
        return step(...args);""",
    "full": """
        for (let size = 2 ** 23; size >= 1; size /= 2) {
          try { localStorage.filler = (localStorage.filler ?? "") + "x".repeat(size); } catch {}
        }
        return step(...args);""",
    "lost": "localStorage.clear(); return step(...args)",
}
"""The scripts that run a step: in a page, in a web worker, or in a page whose ``localStorage`` is
forbidden, is full, or has been cleared."""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    with Process(tmp_path_factory.mktemp("identity") / "node") as node:
        create_with_rules(node, "site", RULES)
        yield node


@pytest.fixture
def network(node: Process) -> Iterator[FaultProxy]:
    with closing(FaultProxy(node.address("HTTP")[1])) as network:
        yield network


@pytest.fixture
def tab(any_browser: Browser) -> Tab:
    files = {"page.html": '<script src="steps.js" type="module"></script>', "steps.js": STEPS}
    for name in ("nuntwist", "nuntwist-cache"):
        files[f"new/{name}.js"] = module_response(f"/{name}.js".encode())[0].decode()
        files[f"1.1.0/{name}.js"] = (RELEASED / f"{name}.min.js").read_text()
    return any_browser.open(f"{any_browser.serve(files)}/page.html")


def visit(
    tab: Tab, step: str, url: list[str], *, host: str = "page", version: str = "new"
) -> tuple[str, int]:
    """Run a step in a newly loaded page, and return the user and the counter."""
    tab.reload()
    result = tab.run(HOSTS[host], step, url, version)
    assert result["durable"]
    return result["user"], result["value"]


def other_address(network: FaultProxy) -> str:
    return network.url.replace("127.0.0.1", "localhost")


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("host", "version"),
    [("page", "1.1.0"), ("page", "new"), ("worker", "new"), ("forbidden", "new"), ("full", "new")],
)
def test_the_user_is_kept_when_node_addresses_are_added_reordered_or_removed(
    tab: Tab, network: FaultProxy, host: str, version: str
) -> None:
    first = network.url
    second = other_address(network)
    user, _ = visit(tab, "read", [first], host=host, version=version)
    network.switch("refuses")
    assert visit(tab, "increment", [first], host=host, version=version) == (user, 1)
    assert visit(tab, "increment", [second, first], host=host) == (user, 2)
    network.switch("open")
    assert visit(tab, "read", [second], host=host) == (user, 2)
    assert visit(tab, "read", [first, second], host=host) == (user, 2)
    assert visit(tab, "read", [first], host=host) == (user, 2)


@in_one_browser
def test_users_that_version_1_1_stored_for_different_url_lists_stay_separate(
    tab: Tab, network: FaultProxy
) -> None:
    first = network.url
    second = other_address(network)
    lists = [[first], [first, second], [second, first]]
    users = [visit(tab, "read", url, version="1.1.0") for url in lists]
    assert len(set(users)) == len(lists)
    assert [visit(tab, "read", url) for url in lists] == users


@pytest.mark.sample(3)
@pytest.mark.parametrize("host", ["lost", "worker"])
def test_stored_writes_are_sent_when_local_storage_is_cleared_or_unavailable(
    tab: Tab, network: FaultProxy, host: str
) -> None:
    url = [network.url]
    user, _ = visit(tab, "read", url)
    network.switch("refuses")
    visit(tab, "increment", url)
    network.switch("open")
    assert visit(tab, "read", url, host=host) == (user, 1)
    successor = visit(tab, "forget", url)
    assert successor[0] != user
    assert visit(tab, "read", url, host=host) == successor


@pytest.mark.parametrize("host", ["page", "worker"])
@in_one_browser
def test_signing_out_before_connecting_clears_data_stored_under_another_url_list(
    tab: Tab, network: FaultProxy, host: str
) -> None:
    url = [network.url]
    longer = [*url, other_address(network)]
    user, _ = visit(tab, "read", url, host=host)
    network.switch("refuses")
    visit(tab, "increment", url, host=host)
    network.switch("open")
    assert visit(tab, "signOut", longer, host=host) == (user, 0)
    successor = visit(tab, "forget", longer, host=host)
    assert successor[0] != user
    assert visit(tab, "read", url, host=host) == successor


def test_a_page_and_workers_that_start_together_are_one_user(tab: Tab, network: FaultProxy) -> None:
    together = "Promise.all([inWorker, inWorker, step].map((run) => run(...args)))"
    results = tab.evaluate(together, "read", network.url)
    assert len({result["user"] for result in results}) == 1


def test_writes_are_not_durable_if_their_user_cannot_be_stored(
    tab: Tab, network: FaultProxy
) -> None:
    script = """
        const { open } = IDBFactory.prototype;
        const fail = () => { throw new Error("full"); };
        Storage.prototype.setItem = fail;
        IDBFactory.prototype.open = (name) =>
          name === "nuntwist users" ? fail() : open.call(indexedDB, name);
        const db = (await import("/new/nuntwist.js")).connect({ database: "site", url: args[0] });
        await db.increment("counts/unstored");
        const write = db.increment("counts/unstored");
        db.close();
        return [db.durable, await write.catch((error) => !!error.data.stored)];"""
    assert tab.run(script, network.url) == [False, False]


@in_one_browser
def test_the_token_of_another_anonymous_visitor_logs_in_and_is_not_stored(
    tab: Tab, network: FaultProxy
) -> None:
    own_user, _ = visit(tab, "read", [network.url])
    script = """
        const { connect } = await import("/new/nuntwist.js");
        const db = connect({ database: "site", url: args[0], token: args[1] });
        await new Promise((resolve) => (db.onstatus = resolve));
        dispatchEvent(new Event("storage"));
        return [db.status, db.user];"""
    with connect(network.url, "site") as other:
        assert tab.run(script, network.url, other.anonymous_token) == ["online", other.user]
    assert visit(tab, "read", [network.url]) == (own_user, 0)
