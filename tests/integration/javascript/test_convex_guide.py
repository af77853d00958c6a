"""Runs the application of docs/guide/convex.md, and the calls in its table of reads and writes."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from nuntwist.client import Forbidden, Invalid, TooLarge
from nuntwist.client.testing import TemporaryDatabase, TemporaryNode
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.documents import ROOT, block, blocks

GUIDE = ROOT / "docs/guide/convex.md"
RULES = "\n".join(blocks(GUIDE, "toml"))
EVALUATE = """
@app.transaction
def evaluate(context: Context, code: str) -> Any:
    names = {"id": "1", "post": {"title": "New", "topic": "tea"}, "fields": {"topic": None}}
    return eval(code, {"context": context, **names})
"""
ADD_MORE_POSTS = """
window.shown = [];
new MutationObserver((changes) => {
  shown.push(...changes.map((change) => change.addedNodes[0].data));
}).observe(document.querySelector("#posts"), { childList: true });
await addPost("Mate");
while (drafts.size) await new Promise(requestAnimationFrame);
await addPost("Too long".repeat(20));
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TemporaryNode]:
    folder = tmp_path_factory.mktemp("blog")
    (folder / "public").mkdir()
    (folder / "rules.toml").write_text(RULES)
    functions = block(GUIDE, "python", "Translate the functions")
    add_post = block(GUIDE, "python", "Show an object before it is stored")
    add_post = add_post.partition("app = App()")[2]
    (folder / "functions.py").write_text(functions + add_post + EVALUATE)
    html = block(GUIDE, "html", "Translate the calls in the page")
    (folder / "public/index.html").write_text(html)
    (folder / "public/app.js").write_text(block(GUIDE, "js", "Translate the calls in the page"))
    node = TemporaryNode(tmp_path_factory.mktemp("node"), folder)
    yield node
    node.stop()


@pytest.fixture
def db(node: TemporaryNode) -> Iterator[TemporaryDatabase]:
    with node.database("app") as db:
        db.set_rules(RULES)
        yield db


def test_the_page_shows_the_posts_of_both_windows(browser: Any, db: TemporaryDatabase) -> None:
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(db.url)
        expect(page.locator("body")).to_have_text("Green tea")
        context.new_page().goto(db.url)
        expect(page.locator("body")).to_have_text("Green tea, Green tea")


def test_the_page_shows_the_error_of_its_query(browser: Any, db: TemporaryDatabase) -> None:
    db.set_rules(RULES.replace("[functions.list_posts]", "[functions.evaluate]"))
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(db.url)
        expect(page.get_by_role("alert")).to_contain_text("list_posts")


def test_a_draft_is_shown_at_once_and_never_twice(browser: Any, db: TemporaryDatabase) -> None:
    first = block(GUIDE, "js", "Translate the calls in the page")
    with_drafts = block(GUIDE, "js", "Show an object before it is stored")
    script = "\n".join([*first.splitlines()[:-1], with_drafts, ADD_MORE_POSTS])
    with browser.new_context() as context:
        context.route(
            "**/app.js", lambda route: route.fulfill(body=script, content_type="text/javascript")
        )
        page = context.new_page()
        page.goto(db.url)
        expect(page.get_by_role("alert")).not_to_be_empty()
        expect(page.locator("#posts")).to_have_text("Mate, Black tea, Green tea")
        shown = page.evaluate("shown")
    assert shown[0].startswith("Mate")
    assert {text.count("Mate") for text in shown} == {1}


def test_the_limits_in_the_table_are_those_of_the_node(db: TemporaryDatabase) -> None:
    db.set_many({f"shapes/{number}": 1 for number in range(10_001)})
    db.set("large/0", "a" * 100_000)
    refusals = {
        "'a' * (2**20 + 1)": "the limit is 1048576 bytes",
        "context.query('shapes/*')": "read 10,000 keys",
        "[context.get('large/0') for _ in range(50)]": "read 4,194,304 bytes",
        "context.remove_matching('shapes/*')": "write 1,000 keys",
        "[context.set(f'a/{n}', 'a' * 2**19) for n in range(3)]": "write 1,048,576 bytes",
    }
    for code, message in refusals.items():
        with pytest.raises(TooLarge, match=message):
            db.call("evaluate", {"code": code})
    with pytest.raises(TooLarge, match="65536 bytes"):
        db.visitor().call("create_post", {"title": "a" * 2**16})


def test_none_removes_a_field_and_finds_a_missing_one(db: TemporaryDatabase) -> None:
    ann = db.visitor("ann")
    post_id = ann.call("create_post", {"title": "Tea"})
    ann.call("set_topic", {"id": post_id, "topic": "tea"})
    assert ann.read_call("list_posts", {"topic": None}) == []
    with pytest.raises(Invalid, match="no such post"):
        db.visitor("ben").call("set_topic", {"id": post_id, "topic": None})
    ann.call("set_topic", {"id": post_id, "topic": None})
    (post,) = ann.read_call("list_posts", {"topic": None})
    created_at = post.pop("created_at")
    assert post == {"id": post_id, "title": "Tea", "author": ann.user}
    assert ann.read_call("list_posts", {"topic": None, "since": created_at + 1}) == []


def test_the_route_serves_the_cover_that_only_the_author_uploads(db: TemporaryDatabase) -> None:
    ann = db.visitor("ann")
    ben = db.visitor("ben")
    key = "covers/" + ann.call("create_post", {"title": "Tea"})
    with pytest.raises(Forbidden):
        ben.upload(key, b"other", type="image/png")
    with pytest.raises(HTTPError, match="404") as missing:
        urlopen(f"{db.url}/{key}")
    missing.value.close()
    ann.upload(key, b"image", type="image/png")
    with pytest.raises(Forbidden):
        ben.remove(key)
    with urlopen(f"{db.url}/{key}") as response:
        assert response.read() == b"image"


def test_the_table_of_reads_and_writes(db: TemporaryDatabase) -> None:
    db.set("posts/1", {"title": "Old"})
    calls = re.findall(r'\| `(context\.\w+\(f?"posts/[^`]*)`', GUIDE.read_text())
    key, old, _, _, _, *queries = [db.call("evaluate", {"code": code}) for code in calls]
    assert old["title"] == "Old"
    assert [list(posts) for posts in queries] == [[key]] * 4


def test_moved_posts_keep_their_id_author_and_time(db: TemporaryDatabase, tmp_path: Path) -> None:
    names: dict[str, Any] = {}
    exec(block(GUIDE, "python", "Move the data"), names)
    export = tmp_path / "documents.jsonl"
    export.write_text('{"_id": "j57", "_creationTime": 1700.5, "author": "k97", "title": "Tea"}\n')
    ann = db.visitor("ann")
    names["move_posts"](db, export, {"k97": ann.user})
    moved = {"id": "j57", "title": "Tea", "author": ann.user, "created_at": 1700}
    assert ann.read_call("list_posts", {"topic": None}) == [moved]
