"""Classic commands from a page of another origin, in a real browser."""

from typing import Any

from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.processes.harness import Process

FETCH = """async ([url, type, body]) => {
    const answer = await fetch(url, {method: "POST", headers: {"Content-Type": type}, body});
    return [answer.status, await answer.text()];
}"""


def test_a_page_of_another_origin_can_read_responses(browser: Any, node: Process) -> None:
    node.create("demo", "t0ken")
    url = "http://{}:{}".format(*node.address("HTTP"))
    # Without this permission, Chromium asks its user before a foreign page may reach localhost.
    context = browser.new_context(permissions=["local-network-access"])
    page = context.new_page()
    page.route("http://localhost:1/", lambda route: route.fulfill(body="a page"))
    page.goto("http://localhost:1/")
    commands = "use-db demo t0ken; set elsewhere 1; get elsewhere"
    # The second content type causes a CORS preflight request.
    for content_type in ("text/plain", "application/json"):
        response = page.evaluate(FETCH, [url, content_type, commands])
        assert response == [200, "empty;empty;value 1\n"]
    status, text = page.evaluate(FETCH, [url, "text/plain", " " * (9 << 20)])
    assert status == 413
    assert text.startswith("a body may have at most ")
    context.close()
