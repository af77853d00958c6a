"""The rules, the functions and the page of docs/guide/streaming.md, run together."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from nuntwist.client import Forbidden, connect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.documents import ROOT, block
from tests.support.processes.harness import Process, log_bytes, wait_until
from tests.support.processes.ports import free_ports
from tests.support.processes.wire import create_with_rules

GUIDE = ROOT / "docs/guide/streaming.md"
RULES = block(GUIDE, "toml", "Write the rules")
FUNCTIONS = block(GUIDE, "python", "Write the functions")
PAGE = block(GUIDE, "html", "Write the page")
SCRIPTED_MODEL = """
from pathlib import Path

FOLDER = Path(__file__).parent
documented_model = model

def model(question):
    if question.endswith("?"):
        yield from documented_model(question)
        return
    if (FOLDER / "script").exists():
        question = (FOLDER / "script").read_text()
    words = iter(question.split())
    try:
        for word in words:
            if word == "fail":
                raise RuntimeError("the model has failed")
            if word == "wait":
                word = next(words)
                while not (FOLDER / word).exists():
                    time.sleep(0.01)
            yield from ["tok "] * int(word) if word.isdigit() else [word + " "]
    finally:
        (FOLDER / "ended").touch()
"""
"""Source code of a fake language model, which streams the words of the question.

If the file ``script`` exists, its words are used instead. A number yields that many tokens.
``wait WORD`` blocks until a file named WORD exists, and then yields the word.
"""


@pytest.fixture
def seconds() -> int:
    """The number of seconds that the model may take for an answer."""
    return 300


@pytest.fixture
def node(browser: Any, tmp_path: Path, seconds: int) -> Iterator[Process]:
    (tmp_path / "public").mkdir()
    (tmp_path / "public/index.html").write_text(PAGE)
    (tmp_path / "rules.toml").write_text(RULES)
    functions = FUNCTIONS.replace("MAX_SECONDS = 300", f"MAX_SECONDS = {seconds}")
    (tmp_path / "functions.py").write_text(functions + SCRIPTED_MODEL)
    variables = {"NUN_HTTP_ADDR": f"127.0.0.1:{free_ports(1)[0]}", "NUN_APP": str(tmp_path)}
    variables["NUN_TRUSTED_PROXIES"] = "127.0.0.1"
    with Process(tmp_path / "node", variables=variables) as node:
        create_with_rules(node, "app", RULES)
        yield node


def url_of(node: Process) -> str:
    return f"http://{node.variables['NUN_HTTP_ADDR']}"


@pytest.fixture
def page(browser: Any, node: Process) -> Iterator[Any]:
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(url_of(node))
        yield page


def ask(page: Any, question: str) -> None:
    page.get_by_placeholder("A question").fill(question)
    page.get_by_placeholder("A question").press("Enter")


def expect_shown(page: Any, text: str, state: str) -> None:
    expect(page.locator("#answer")).to_have_text(text)
    expect(page.locator("#state")).to_have_text(state)


def test_only_the_user_who_asked_can_access_an_answer(page: Any, node: Process) -> None:
    ask(page, "Why?")
    expect_shown(page, "You have asked: Why?", "done")
    user = page.evaluate("""import("/nuntwist.js").then(async ({ connect }) => {
        const db = connect({ database: "app" });
        return await db.ready, db.user;
    })""")
    with connect(url_of(node), "app") as stranger:
        for call in (
            lambda: stranger.query(f"answers/{user}/*"),
            lambda: stranger.remove(f"answers/{user}/{page.url.partition('#')[2]}/status"),
            lambda: stranger.set(f"answers/{stranger.user}/1/status", "writing"),
            lambda: stranger.set(f"answers/{stranger.user}/1/text", "Because."),
        ):
            with pytest.raises(Forbidden):
                call()


def test_an_answer_continues_after_a_reload_and_restarts_after_a_crash(
    page: Any, node: Process, tmp_path: Path
) -> None:
    ask(page, "one wait two wait never")
    expect_shown(page, "one", "writing")
    page.reload()
    (tmp_path / "two").touch()
    expect_shown(page, "one two", "writing")
    node.kill()
    (tmp_path / "script").write_text("another wait answer")
    node.start()
    expect_shown(page, "another", "writing")
    (tmp_path / "answer").touch()
    expect_shown(page, "another answer", "done")
    page.reload()
    expect_shown(page, "another answer", "done")


def test_the_stop_button_or_a_failing_model_interrupts_the_answer(
    page: Any, node: Process, tmp_path: Path
) -> None:
    ask(page, "stopped wait late wait never")
    expect_shown(page, "stopped", "writing")
    page.get_by_role("button", name="Stop").click()
    with connect(url_of(node), "app", token="app-token") as db:
        wait_until(lambda: db.count("answers/*", order_by=".", equal="writing") == 0, "the stop")
    (tmp_path / "late").touch()
    wait_until((tmp_path / "ended").exists, "the end of the model")
    expect_shown(page, "stopped", "interrupted")

    ask(page, "begun fail")
    expect_shown(page, "begun", "interrupted")
    wait_until(lambda: "the model has failed" in node.log, "the logged error")
    assert "Conflict" not in node.log


@pytest.mark.parametrize("seconds", [1])
def test_the_page_does_not_wait_for_a_model_that_hangs(page: Any, node: Process) -> None:
    ask(page, "wait never")
    expect_shown(page, "", "interrupted")
    wait_until(lambda: "TimeoutError" in node.log, "the timeout of the job")


def test_traffic_and_log_size_grow_linearly_with_the_length_of_the_answer(
    page: Any, node: Process
) -> None:
    received: list[int] = []
    page.on("websocket", lambda ws: ws.on("framereceived", lambda text: received.append(len(text))))
    page.reload()

    for tokens in (100, 800):
        received.clear()
        before = log_bytes(node.data)
        ask(page, str(tokens))
        expect_shown(page, "tok " * tokens, "done")
        # Check the bytes that are sent and logged per token. If each token rewrote the whole text
        # in one key, 800 tokens would cost 1,600 bytes each.
        assert 4 < sum(received) / tokens < 300
        assert 4 < (log_bytes(node.data) - before) / tokens < 700


def test_the_users_of_one_address_cannot_occupy_all_running_jobs(page: Any, node: Process) -> None:
    endless = {"name": "ask", "args": {"question": "wait never"}}
    for _ in range(2):
        with connect(url_of(node), "app") as stranger:
            headers = {"Authorization": f"Bearer {stranger.anonymous_token}"}
        headers["X-Forwarded-For"] = "203.0.113.7"
        for _ in range(10):
            response = httpx.post(f"{url_of(node)}/v1/db/app/call", json=endless, headers=headers)
            assert response.status_code == 200
    ask(page, "Why?")
    expect_shown(page, "You have asked: Why?", "done")
