"""With ``persist``, the last result of a query function shows offline, to its own user only."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from nuntwist.net.http.nuntwist_js import module_response
from tests.support.browsers.stored import wait_until_stored
from tests.support.browsers.webdriver import Browser
from tests.support.processes.fault_proxy import FaultProxy
from tests.support.processes.harness import Process
from tests.support.processes.spending import spending_node

START = """
const { connect } = await import("/nuntwist.js");
window.db = connect({ database: "app", url: args[0], persist: true });
await db.ready;
window.group = db.user;
window.seen = [];
window.watch = () => db.watchCall("spending", { group }, (totals, { fromCache }) => {
  seen.push([totals?.Unknown ?? null, fromCache]);
}, (error) => seen.push(error.kind));
window.unwatch = watch();
"""
SPEND = """
await db.set(`members/${group}/${db.user}`, true);
await db.set(`expenses/${group}/1`, { payer: "ann", cents: 5 });
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    with spending_node(tmp_path_factory.mktemp("calls")) as node:
        yield node


@pytest.mark.sample(1)
def test_the_last_result_shows_offline_to_its_user(any_browser: Browser, node: Process) -> None:
    files = {"page.html": "<!doctype html>"}
    for name in ("nuntwist.js", "nuntwist-cache.js"):
        files[name] = module_response(f"/{name}".encode())[0].decode()
    tab = any_browser.open(f"{any_browser.serve(files)}/page.html")
    with closing(FaultProxy(node.address("HTTP")[1])) as network:
        tab.run(START + SPEND, network.url)
        wait_until_stored(tab, "cache", '{"Unknown":5}')

        network.switch("refuses")
        tab.reload()
        tab.run(START, network.url)
        assert tab.wait_for("seen.splice(0)") == [[5, True]]

        network.switch("open")
        tab.run("dispatchEvent(new Event('online'))")
        assert tab.wait_for("seen.splice(0)") == [[5, False]]

        # Unlike `signOut`, this leaves the result of the first user in the cache.
        tab.run("unwatch(); await db.signIn('app-token'); watch();")
        assert tab.wait_for("seen.includes('forbidden') && seen") == ["forbidden"]
