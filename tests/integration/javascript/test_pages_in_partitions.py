"""Clients in Chromium with a real replica set of three nodes, during network partitions."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.browsers.browser import SECONDS
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.processes.harness import wait_until
from tests.support.processes.replica_set import Nodes

CONNECT = """async ([name, url]) => {
    const { connect } = await import("/nuntwist.js");
    const db = (window[name] = connect({ database: "d", token: "t", url }));
    db.watch("title", (value) => { db.title = value; });
    await db.set("online/" + name, true, { ephemeral: true });
}"""


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with Nodes(tmp_path_factory.mktemp("nodes"), NUN_WRITE_CONCERN="majority") as nodes:
        nodes.admin(nodes.form(), "create-db d t", "use-db d t", "set title old").close()
        yield nodes


@pytest.fixture
def page(browser: Any, nodes: Nodes) -> Iterator[Any]:
    # The page's Content Security Policy would allow connections only to the node that served it.
    page = browser.new_page(bypass_csp=True)
    page.set_default_timeout(SECONDS * 1000)
    page.goto(urls(nodes, 0)[0])
    yield page
    page.close()
    nodes.mend()


def urls(nodes: Nodes, first: int) -> list[str]:
    """Return the URLs of all nodes, starting with the node at position ``first``."""
    addresses = [nodes.processes[(first + step) % 3].address("HTTP") for step in range(3)]
    return [f"http://{host}:{port}/" for host, port in addresses]


def test_clients_disconnect_from_a_partitioned_secondary(nodes: Nodes, page: Any) -> None:
    primary = nodes.primary()
    secondary = (primary + 1) % 3
    page.evaluate(CONNECT, ["all", urls(nodes, secondary)])
    page.evaluate(CONNECT, ["one", urls(nodes, secondary)[:1]])
    page.wait_for_function("all.title === 'old' && one.title === 'old'")
    nodes.switch.isolate(secondary)
    admin = nodes.admin(primary, "use-db d t", "set title new")
    page.wait_for_function("all.title === 'new' && one.status === 'offline'")
    assert page.evaluate("[all.status, one.title]") == ["online", "old"]
    wait_until(lambda: admin.ask("get online/one")[0] != b"value true\n", "the key's expiry", 40)
    nodes.heal()
    page.wait_for_function("one.title === 'new' && one.status === 'online'")
    wait_until(lambda: admin.ask("get online/one")[0] == b"value true\n", "the ephemeral key")


def test_a_failover_keeps_the_order_of_the_writes_of_a_client(nodes: Nodes, page: Any) -> None:
    primary = nodes.primary()
    others = [place for place in range(3) if place != primary]
    page.evaluate(CONNECT, ["db", urls(nodes, primary)])
    nodes.switch.isolate(primary)
    page.evaluate("void (window.first = db.set('order', 'first'))")
    nodes.pause(primary)
    page.evaluate("void (window.second = db.set('order', 'second'))")
    wait_until(lambda: "Primary" in map(nodes.role, others), "another primary")
    nodes.heal()
    nodes.go_on(primary)
    assert page.evaluate("Promise.all([first, second]).then(() => db.get('order'))") == "second"
