"""The cache of ``connect({persist: true})`` in Chromium, against a real node.

Most cases are in ``cache_in_browser.mjs`` beside this file. Each test has a storage of its own.
"""

import re
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from nuntwist.net.http.nuntwist_js import module_response
from tests.support.browsers.browser import SECONDS
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.inputs.jwts import encode_jwt
from tests.support.processes.harness import Process
from tests.support.processes.wire import create_with_rules

CASES = Path(__file__).with_name("cache_in_browser.mjs")
NAMES = re.findall(r'^test\("(.*?)"', CASES.read_text(), re.MULTILINE)
SECRET = "a-secret-of-signed-tokens-0123456789"
RULES = """
auth.anonymous = "600/hour"

[keys."messages/{id}"]
list = "anyone"
create = "anyone"
owner = "owner"
created = "at"
order_by = ["at"]

[keys."members/{user}"]
write = "{user}"

[keys."room/{id}"]
list = "exists members/{me}"
write = "anyone"
"""
START = """async ([module, isOffline, persist]) => {
    if (isOffline) WebSocket = class extends WebSocket { constructor() { super("ws://[::1]:1"); } };
    const { connect } = await import(module);
    window.db = connect({ database: "board", token: "board-token", persist });
    return new Promise((done) => db.watch("votes", (value, _, __, { fromCache, pending }) => {
        window.seen = [value, fromCache, [...pending]];
        done(seen);
    }));
}"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    public = tmp_path_factory.mktemp("public")
    shutil.copy(CASES, public / "cases.js")
    (public / "empty.html").write_text("<!doctype html><title>Empty</title>")
    variables = {"NUN_PUBLIC_DIR": str(public)}
    with Process(tmp_path_factory.mktemp("node"), variables=variables) as node:
        for name in ("board", "limited", "signed"):
            node.create(name, f"{name}-token")
        node.admin("use-db signed signed-token", f"set-signing-keys keep {SECRET}")
        create_with_rules(node, "chat", RULES)
        yield node


def sign(user: str) -> str:
    claims = {"db": "signed", "sub": user, "exp": time.time() + 600, "permissions": "rwix *"}
    return encode_jwt(claims, SECRET)


@pytest.fixture
def page(browser: Any, node: Process) -> Iterator[Any]:
    context = browser.new_context(base_url=f"http://127.0.0.1:{node.address('HTTP')[1]}")
    context.set_default_timeout(SECONDS * 1000)
    context.expose_function("admin", lambda *commands: node.admin(*commands))
    context.expose_function("sign", sign)
    errors: list[str] = []
    context.on("weberror", lambda error: errors.append(str(error.error)))
    page = context.new_page()
    page.goto("/empty.html")
    yield page
    context.close()
    assert errors == []


@pytest.mark.parametrize("name", NAMES)
def test_each_cache_case_passes_in_chromium(page: Any, name: str) -> None:
    if name.startswith("limit"):
        text = module_response(b"/nuntwist-cache.js")[0].replace(b"40_000_000", b"100_000")
        page.route(
            "**/nuntwist-cache.js",
            lambda route: route.fulfill(body=text, content_type="text/javascript"),
        )
    page.evaluate("async (name) => (await import('/cases.js')).run(name)", name)


def test_a_page_of_another_origin_keeps_its_cache_and_writes_across_reloads(
    page: Any, node: Process
) -> None:
    module = f"http://localhost:{node.address('HTTP')[1]}/nuntwist.js"
    requested: list[str] = []
    page.on("request", lambda request: requested.append(request.url))
    node.admin("use-db board board-token", "set votes 5")
    assert page.evaluate(START, [module, False, False]) == [5, False, []]
    assert not [url for url in requested if "cache" in url]

    def reload(*, is_offline: bool) -> Any:
        # A read transaction waits for the page's earlier writes, so they are stored before the
        # reload.
        page.evaluate("""async () => {
            for (const { name } of await indexedDB.databases()) {
                const request = indexedDB.open(name);
                await new Promise((done) => (request.onsuccess = done));
                const transaction = request.result.transaction(request.result.objectStoreNames);
                await new Promise((done) => (transaction.oncomplete = done));
            }
        }""")
        page.reload()
        return page.evaluate(START, [module, is_offline, True])

    assert reload(is_offline=False) == [5, False, []]
    assert reload(is_offline=True) == [5, True, []]
    page.evaluate("void db.increment('votes')")
    page.wait_for_function("async () => (await navigator.locks.query()).held.length")
    assert reload(is_offline=True) == [6, True, ["votes"]]
    reload(is_offline=False)
    page.wait_for_function("JSON.stringify(seen) === '[6,false,[]]'", polling=10)
