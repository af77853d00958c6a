"""The JavaScript client in Chromium, against a real node. All tests share one browser and node.

Most cases are in ``module_in_browser.mjs`` beside this file, and each runs in its own page.
"""

import re
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.browsers.browser import SECONDS
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.inputs.jwts import encode_jwt
from tests.support.processes.harness import Process

CASES = Path(__file__).with_name("module_in_browser.mjs")
NAMES = re.findall(r'^test\("(.*?)"', CASES.read_text(), re.MULTILINE)
SECRET = "a-secret-of-signed-tokens-0123456789"
VISITOR = """<!doctype html><a href="empty.html">Away</a><script type="module">
import { connect } from "/nuntwist.js";
const db = connect({ database: "board", token: "board-token" });
db.set("visitors/" + db.id, "Ann", { ephemeral: true });
addEventListener("pagehide", () => db.set("visitor-left", true));
addEventListener("pageshow", ({ persisted }) => persisted && db.set("visitor-returned", true));
</script>"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    public = tmp_path_factory.mktemp("public")
    shutil.copy(CASES, public / "cases.js")
    (public / "empty.html").write_text("<!doctype html><title>Empty</title>")
    (public / "visitor.html").write_text(VISITOR)
    # With this long grace period, an ephemeral key is removed only if its client ends the session.
    variables = {"NUN_PUBLIC_DIR": str(public), "NUN_PRESENCE_GRACE": "600"}
    with Process(tmp_path_factory.mktemp("node"), variables=variables) as node:
        for name in ("board", "limited", "signed"):
            node.create(name, f"{name}-token")
        node.admin("use-db signed signed-token", f"set-signing-keys keep {SECRET}")
        yield node


def sign(user: str, seconds: float) -> str:
    claims = {"db": "signed", "sub": user, "exp": time.time() + seconds, "permissions": "rwix *"}
    return encode_jwt(claims, SECRET)


@pytest.fixture
def context(browser: Any, node: Process) -> Iterator[Any]:
    host, port = node.address("HTTP")
    context = browser.new_context(base_url=f"http://{host}:{port}")
    context.set_default_timeout(SECONDS * 1000)
    context.expose_function("admin", lambda *commands: node.admin(*commands))
    context.expose_function("sign", sign)
    yield context
    context.close()


@pytest.fixture
def page(context: Any) -> Iterator[Any]:
    errors: list[str] = []
    page = context.new_page()
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.goto("/empty.html")
    yield page
    for one in context.pages:
        one.close()
    assert errors == []


@pytest.mark.parametrize("name", NAMES)
def test_each_client_case_passes_in_chromium(page: Any, name: str) -> None:
    page.evaluate("async (name) => (await import('/cases.js')).run(name)", name)


def test_ephemeral_keys_are_removed_while_a_page_is_in_the_back_forward_cache(
    context: Any, page: Any
) -> None:
    page.evaluate(
        """async () => {
        const { connect } = await import("/nuntwist.js");
        const db = connect({ database: "board", token: "board-token" });
        db.watch("visitor*", (keys) => { window.seen = [...keys.values()].join(); });
        }"""
    )

    def expect_seen(values: str) -> None:
        page.wait_for_function("(values) => window.seen === values", arg=values, polling=10)

    visitor = context.new_page()
    visitor.goto("/visitor.html")
    expect_seen("Ann")
    visitor.get_by_role("link").click()
    # "true" is the value that the page wrote in `pagehide`. "Ann", its ephemeral key, must be gone
    # now that the visitor has left.
    expect_seen("true")
    visitor.evaluate("setTimeout(() => history.back())")
    # The second "true" shows that the page was restored from the back/forward cache.
    expect_seen("true,true,Ann")
