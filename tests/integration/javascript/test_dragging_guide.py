"""Follows docs/guide/dragging.md in Chromium, with two users and their mice."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from nuntwist.client.testing import TemporaryDatabase, TemporaryNode
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.documents import ROOT, blocks
from tests.support.processes.command_line import nun_db
from tests.support.processes.harness import wait_until

GUIDE = ROOT / "docs/guide/dragging.md"
RULES = "\n".join(blocks(GUIDE, "toml"))
SHAPES = "#shapes polygon"
DELAY_WARNING = "a rate limit delays the throttled writes"
Page = Any


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TemporaryNode]:
    folder = tmp_path_factory.mktemp("guide") / "canvas"
    assert nun_db("init", str(folder)).returncode == 0
    (folder / "rules.toml").write_text(RULES)
    (folder / "public/index.html").write_text(blocks(GUIDE, "html")[0])
    (folder / "public/app.js").write_text("\n".join(blocks(GUIDE, "js")))
    node = TemporaryNode(tmp_path_factory.mktemp("node"), folder)
    yield node
    node.stop()


@pytest.fixture
def db(node: TemporaryNode) -> Iterator[TemporaryDatabase]:
    with node.database("app") as db:
        db.set_rules(RULES)
        yield db


@contextmanager
def user(browser: Any, url: str, warnings: list[str]) -> Iterator[Page]:
    """Open the canvas as a new user, and collect its exceptions and console messages."""
    with browser.new_context(viewport={"width": 800, "height": 500}) as context:
        page = context.new_page()
        page.on("pageerror", lambda error: warnings.append(str(error)))
        page.on("console", lambda message: warnings.append(message.text))
        page.goto(url)
        expect(page.locator("#online")).to_contain_text("online")
        yield page


def raised_rules() -> str:
    """Return the rules after the diff of the last step."""
    (diff,) = blocks(GUIDE, "diff")
    before = "\n".join(line[1:] for line in diff.splitlines() if not line.startswith("+"))
    after = "\n".join(line[1:] for line in diff.splitlines() if not line.startswith("-"))
    assert before in RULES
    return RULES.replace(before, after)


def expect_position(page: Page, key: str, x: int, y: int) -> None:
    expect(page.locator(f'[id="{key}"]')).to_have_attribute("transform", f"translate({x} {y})")


def test_two_users_draw_drag_and_see_each_other(browser: Any, db: TemporaryDatabase) -> None:
    for command in blocks(GUIDE, "sh")[1].splitlines():
        *_, key, value = shlex.split(command)
        db.set(key, json.loads(value))
    warnings: list[str] = []
    with user(browser, db.url, warnings) as ben:
        with user(browser, db.url, warnings) as ann:
            expect(ben.locator("#online")).to_have_text("2 online")
            ann.mouse.move(400, 200)
            ann.mouse.down()
            for x, y in (500, 180), (540, 280), (420, 320):
                ann.mouse.move(x, y, steps=2)
            expect(ann.locator(SHAPES)).to_have_count(2)
            expect(ben.locator("#cursors polygon")).to_have_attribute(
                "transform", "translate(420 320)"
            )
            assert db.count("shapes/*") == 1
            key = ann.locator(SHAPES).last.get_attribute("id")
            ann.mouse.up()
            expect(ben.locator(SHAPES).last).to_have_attribute("points", re.compile(" 20 120$"))
            assert ann.locator(SHAPES).count() == 2
            assert ann.locator("#cursors polygon").count() == 0

            ben.mouse.move(470, 250)
            ben.mouse.down()
            ben.mouse.move(570, 300, steps=10)
            expect_position(ann, key, 500, 250)
            ben.mouse.up()
            assert db.get(key).items() >= {"x": 500, "y": 250}.items()
        expect(ben.locator("#online")).to_have_text("1 online")
        expect(ben.locator("#cursors polygon")).to_have_count(0)
        expect(ben.locator("#problem")).to_be_empty()
    assert warnings == []


@pytest.mark.parametrize("is_raised", [False, True], ids=["default", "raised"])
def test_a_selection_is_delayed_until_the_limits_are_raised(
    browser: Any, db: TemporaryDatabase, is_raised: bool
) -> None:
    if is_raised:
        db.set_rules(raised_rules())
    # So many shapes exceed the default rate with one move, however slow the machine is.
    corners = {f"shapes/{n:03}": (30 * (n % 25), 100 + 30 * (n // 25)) for n in range(100)}
    square = [0, 0, 20, 0, 20, 20, 0, 20]
    db.set_many({key: {"x": x, "y": y, "hue": x} for key, (x, y) in corners.items()})
    db.set_many({key.replace("shapes/", "outlines/"): square for key in corners})
    warnings: list[str] = []
    with user(browser, db.url, warnings) as ann:
        expect(ann.locator(f"{SHAPES}[points]")).to_have_count(len(corners))
        # Select all but the first shape without the mouse, which would take too long.
        ann.locator(SHAPES).evaluate_all(
            "(shapes) => shapes.slice(1).forEach((shape) => shape.classList.add('selected'))"
        )
        ann.keyboard.down("Shift")
        ann.mouse.click(10, 110)
        ann.keyboard.up("Shift")
        ann.mouse.down()
        ann.mouse.move(30, 310)
        ann.mouse.up()
        moved = {key: {"x": x + 20, "y": y + 200, "hue": x} for key, (x, y) in corners.items()}
        wait_until(lambda: dict(db.query("shapes/*")) == moved, "all shapes have moved")
        expect(ann.locator("#problem")).to_be_empty()
    assert DELAY_WARNING in GUIDE.read_text()
    assert [DELAY_WARNING in warning for warning in warnings] == ([] if is_raised else [True])
