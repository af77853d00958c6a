"""Follows docs/guide/dragging.md in Chromium, with two users and their mice."""

import json
import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import pytest

from nuntwist.client import NuntwistError
from nuntwist.client.testing import TemporaryDatabase, TemporaryNode
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.documents import ROOT, block, blocks, blocks_in
from tests.support.processes.command_line import nun_db
from tests.support.processes.harness import wait_until

GUIDE = ROOT / "docs/guide/dragging.md"
RULES = "\n".join(blocks(GUIDE, "toml"))
SHAPES = "#shapes polygon"
DELAY_WARNING = "a rate limit delays the throttled writes"
JAVASCRIPT = "text/javascript"
SQUARE = [0, 0, 20, 0, 20, 20, 0, 20]
Page = Any
Point = tuple[int, int]

# Defines `positions`, which returns where each shape is drawn, and lets a test cut the connection.
INSTRUMENTS = """
window.positions = () => Object.fromEntries(
  [...document.querySelectorAll("#shapes polygon")].map((polygon) => {
    const { e, f } = polygon.getCTM();
    return [polygon.id, [e, f]];
  }),
);
window.WebSocket = class extends WebSocket {
  constructor(url, protocols) {
    super(sessionStorage.isOffline ? url.toString().replace(/^ws/, "wss") : url, protocols);
    window.socket = this;
  }
};
"""
# Records the distinct offsets of the shapes from their corners, after each change of the page.
RECORDER = """(corners) => {
  window.views = [];
  const record = () => {
    const offsets = Object.entries(positions()).map(
      ([key, [x, y]]) => `${x - corners[key][0]} ${y - corners[key][1]}`,
    );
    const view = [...new Set(offsets)].join(" and ");
    if (view !== views.at(-1)) views.push(view);
  };
  const changes = { subtree: true, attributes: true, childList: true };
  new MutationObserver(record).observe(document.querySelector("#shapes"), changes);
  record();
}"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TemporaryNode]:
    folder = tmp_path_factory.mktemp("guide") / "canvas"
    assert nun_db("init", str(folder)).returncode == 0
    (folder / "rules.toml").write_text(RULES)
    (folder / "public/index.html").write_text(block(GUIDE, "html", "Create the application"))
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
        context.add_init_script(INSTRUMENTS)
        page = context.new_page()
        page.on("pageerror", lambda error: warnings.append(str(error)))
        page.on("console", lambda message: warnings.append(message.text))
        page.goto(url)
        expect(page.locator("#online")).to_contain_text("online")
        yield page


def expect_position(page: Page, key: str, x: int, y: int) -> None:
    expect(page.locator(f'[id="{key}"]')).to_have_attribute("transform", f"translate({x} {y})")


def test_two_users_draw_drag_and_see_each_other(browser: Any, db: TemporaryDatabase) -> None:
    for command in block(GUIDE, "sh", "Keep the outline apart from the position").splitlines():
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
            expect(ann.locator(SHAPES).last).to_have_css(
                "transform", "matrix(1, 0, 0, 1, 500, 250)"
            )
            ben.mouse.up()
            expect_position(ann, key, 500, 250)
            assert stored(db)[key] == (500, 250)
        expect(ben.locator("#online")).to_have_text("1 online")
        expect(ben.locator("#cursors polygon")).to_have_count(0)
        expect(ben.locator("#problem")).to_be_empty()
    assert warnings == []


@pytest.mark.sample(1)
@pytest.mark.parametrize("step", range(2, 9))
def test_the_canvas_works_after_each_step(browser: Any, db: TemporaryDatabase, step: int) -> None:
    text = GUIDE.read_text().partition(f"\n## {step + 1}. ")[0]
    script = "\n".join(blocks_in(text, "js"))
    db.set_rules("\n".join(blocks_in(text, "toml")))
    (key,) = add_squares(db, 1)
    errors: list[str] = []
    with browser.new_context() as context:
        page = context.new_page()
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.route("**/app.js", lambda route: route.fulfill(body=script, content_type=JAVASCRIPT))
        page.goto(db.url)
        expect(page.locator(f"{SHAPES}[points][transform]")).to_have_count(1)
        if step >= 5:
            expect(page.locator("#online")).to_contain_text("online")
        if step >= 4:
            grab(page)
            move(page, 30, 40)
            expect_position(page, key, *((0, 100) if step >= 7 else (30, 140)))
            page.mouse.up()
            wait_until(lambda: stored(db) == {key: (30, 140)}, "the shape has moved")
        expect(page.locator("#problem")).to_be_empty()
    assert errors == []


def add_squares(db: TemporaryDatabase, count: int) -> dict[str, Point]:
    """Store rows of squares, with keys as long as those of `newKey`, and return their corners."""
    corners = {f"shapes/{n:017}": (25 * (n % 25), 100 + 25 * (n // 25)) for n in range(count)}
    db.set_many({key: {"x": x, "y": y, "hue": 250} for key, (x, y) in corners.items()})
    db.set_many({outline_key(key): SQUARE for key in corners})
    return corners


def outline_key(key: str) -> str:
    return key.replace("shapes/", "outlines/")


def stored(db: TemporaryDatabase) -> dict[str, Point]:
    return {key: (shape["x"], shape["y"]) for key, shape in dict(db.query("shapes/*")).items()}


def grab(page: Page, dx: int = 0, dy: int = 0) -> None:
    """Press the button on the first square, which is at this offset from its corner."""
    move(page, dx, dy)
    page.mouse.down()


def move(page: Page, dx: int, dy: int, steps: int = 1) -> None:
    page.mouse.move(10 + dx, 110 + dy, steps=steps)


def select_all(page: Page) -> None:
    """Select the shapes without the mouse, which would take too long."""
    page.locator(SHAPES).evaluate_all(
        "(shapes) => shapes.forEach((shape) => shape.classList.add('selected'))"
    )


def disconnect(page: Page) -> None:
    page.evaluate("sessionStorage.isOffline = true; socket.close(4000)")


def reconnect(page: Page) -> None:
    page.evaluate("delete sessionStorage.isOffline; dispatchEvent(new Event('online'))")


class Canvas:
    """Squares that Ann has selected, and that Ben watches."""

    def __init__(self, db: TemporaryDatabase, count: int, open_page: Callable[[], Page]) -> None:
        self.db = db
        self.corners = add_squares(db, count)
        self.open_page = open_page
        self.ann = self.join()
        self.ben = self.join()
        select_all(self.ann)

    def join(self) -> Page:
        page = self.open_page()
        expect(page.locator(f"{SHAPES}[points][transform]")).to_have_count(len(self.corners))
        page.evaluate(RECORDER, {key: list(corner) for key, corner in self.corners.items()})
        return page

    def delete_last(self) -> None:
        key, _ = self.corners.popitem()
        self.db.remove(outline_key(key))
        self.db.remove(key)

    def moved(self, dx: int, dy: int) -> dict[str, Point]:
        return {key: (x + dx, y + dy) for key, (x, y) in self.corners.items()}

    def expect_shown(self, page: Page, dx: int, dy: int) -> None:
        def shown() -> dict[str, Point]:
            return {key: (x, y) for key, (x, y) in page.evaluate("positions()").items()}

        wait_until(lambda: shown() == self.moved(dx, dy), f"the offset {dx} {dy} is shown")

    def expect_dropped(self, dx: int, dy: int) -> None:
        wait_until(lambda: stored(self.db) == self.moved(dx, dy), "the positions are stored")
        for page in self.ann, self.ben:
            expect(page.locator(f"{SHAPES}[style*=transform]")).to_have_count(0)
            self.expect_shown(page, dx, dy)
            expect(page.locator("#problem")).to_be_empty()

    def assert_moved_only_forwards(self) -> None:
        """Assert that nobody has seen the selection torn, or jumping back to the left."""
        for page in self.ann, self.ben:
            views = page.evaluate("views")
            assert [view for view in views if "and" in view] == []
            distances = [int(view.split()[0]) for view in views]
            assert distances == sorted(distances)


@pytest.fixture
def count() -> int:
    return 50


@pytest.fixture
def warnings() -> list[str]:
    return []


@pytest.fixture
def canvas(
    browser: Any, db: TemporaryDatabase, count: int, warnings: list[str]
) -> Iterator[Canvas]:
    with ExitStack() as pages:
        yield Canvas(db, count, lambda: pages.enter_context(user(browser, db.url, warnings)))


@pytest.fixture
def low_rate(db: TemporaryDatabase) -> None:
    db.set_rules(RULES.replace('"10000/minute"', '"15/second"'))


@pytest.mark.sample(1)
@pytest.mark.parametrize("count", [50, 300])
def test_a_selection_moves_as_one(canvas: Canvas, warnings: list[str]) -> None:
    grab(canvas.ann)
    move(canvas.ann, 100, 50, steps=10)
    canvas.expect_shown(canvas.ann, 100, 50)
    canvas.expect_shown(canvas.ben, 100, 50)
    assert stored(canvas.db) == canvas.corners
    move(canvas.ann, 120, 60)
    canvas.ann.mouse.up()
    canvas.expect_dropped(120, 60)
    canvas.assert_moved_only_forwards()
    assert warnings == []


@pytest.mark.usefixtures("low_rate")
def test_nothing_jumps_back_while_a_rate_limit_delays_the_drop(
    canvas: Canvas, warnings: list[str]
) -> None:
    grab(canvas.ann)
    move(canvas.ann, 100, 0)
    canvas.expect_shown(canvas.ben, 100, 0)
    canvas.ann.mouse.up()
    # The offset of this shorter drag arrives before the merges of the first.
    grab(canvas.ann, 100, 0)
    move(canvas.ann, 110, 0)
    canvas.expect_shown(canvas.ben, 110, 0)
    canvas.ann.mouse.up()
    canvas.expect_dropped(110, 0)
    canvas.assert_moved_only_forwards()
    assert [DELAY_WARNING in warning for warning in warnings] == [True]


def test_quick_drags_add_up(canvas: Canvas, warnings: list[str]) -> None:
    for start in range(0, 150, 10):
        grab(canvas.ann, start, 0)
        move(canvas.ann, start + 10, 0)
        canvas.ann.mouse.up()
    canvas.expect_dropped(150, 0)
    assert canvas.ann.evaluate("views") == [f"{dx} 0" for dx in range(0, 160, 10)]
    canvas.assert_moved_only_forwards()
    assert warnings == []


def test_a_click_selects_and_writes_nothing(canvas: Canvas) -> None:
    first, second, *others = canvas.corners
    canvas.ben.mouse.click(10, 110)
    canvas.ben.keyboard.down("Shift")
    canvas.ben.mouse.click(35, 110)
    expect(canvas.ben.locator(".selected")).to_have_count(2)
    # The removals follow any write that the clicks have made.
    canvas.ben.keyboard.press("Delete")
    wait_until(lambda: list(stored(canvas.db)) == others, f"{first} and {second} are deleted")
    assert canvas.db.count("drags/*") == 0


def test_a_shape_that_is_deleted_during_a_drag_stays_deleted(canvas: Canvas) -> None:
    grab(canvas.ann)
    move(canvas.ann, 50, 0)
    canvas.delete_last()
    canvas.expect_shown(canvas.ann, 50, 0)
    move(canvas.ann, 100, 0)
    canvas.ann.mouse.up()
    canvas.expect_dropped(100, 0)


def test_a_newcomer_follows_a_drag_and_a_closed_tab_leaves_nothing_displaced(
    canvas: Canvas,
) -> None:
    grab(canvas.ann)
    move(canvas.ann, 50, 0)
    canvas.expect_shown(canvas.ben, 50, 0)
    newcomer = canvas.join()
    expect(newcomer.locator(f"{SHAPES}[style*=transform]")).to_have_count(50)
    canvas.expect_shown(newcomer, 0, 0)
    expect(newcomer.locator("#cursors polygon")).to_have_count(0)
    move(canvas.ann, 100, 0)
    canvas.expect_shown(newcomer, 100, 0)
    canvas.ann.close()
    canvas.expect_shown(canvas.ben, 0, 0)
    canvas.expect_shown(newcomer, 0, 0)


@pytest.mark.sample(1)
@pytest.mark.parametrize("outage", ["whole drag", "half of the drag", "until a reload"])
def test_a_drag_survives_an_outage(canvas: Canvas, outage: str) -> None:
    if outage != "half of the drag":
        disconnect(canvas.ann)
    grab(canvas.ann)
    move(canvas.ann, 50, 0)
    if outage == "half of the drag":
        canvas.expect_shown(canvas.ben, 50, 0)
        disconnect(canvas.ann)
    move(canvas.ann, 100, 0)
    canvas.expect_shown(canvas.ann, 100, 0)
    canvas.ann.mouse.up()
    canvas.delete_last()
    if outage == "until a reload":
        canvas.ann.reload()
    assert stored(canvas.db) == canvas.corners
    reconnect(canvas.ann)
    canvas.expect_dropped(100, 0)


def test_the_last_drop_wins_if_two_users_drag_the_same_shapes(canvas: Canvas) -> None:
    select_all(canvas.ben)
    grab(canvas.ann)
    grab(canvas.ben)
    move(canvas.ann, 100, 0)
    move(canvas.ben, 0, 100)

    def follow_the_same_user() -> bool:
        last_views = {page.evaluate("views.at(-1)") for page in (canvas.ann, canvas.ben)}
        return last_views in ({"100 0"}, {"0 100"})

    wait_until(follow_the_same_user, "both windows show the same drag")
    canvas.ann.mouse.up()
    wait_until(lambda: stored(canvas.db) == canvas.moved(100, 0), "the first drop is stored")
    canvas.expect_shown(canvas.ann, 0, 100)
    canvas.ben.mouse.up()
    canvas.expect_dropped(0, 100)


def test_a_shape_that_another_user_holds_is_grabbed_where_it_is_shown(canvas: Canvas) -> None:
    select_all(canvas.ben)
    grab(canvas.ann)
    move(canvas.ann, 0, 100)
    canvas.expect_shown(canvas.ben, 0, 100)
    grab(canvas.ben, 0, 100)
    move(canvas.ben, 10, 100)
    canvas.ann.mouse.up()
    wait_until(lambda: stored(canvas.db) == canvas.moved(0, 100), "the first drop is stored")
    canvas.ben.mouse.up()
    canvas.expect_dropped(10, 100)


def test_a_second_undo_does_not_restore_what_another_user_has_deleted(canvas: Canvas) -> None:
    canvas.ann.keyboard.press("Delete")
    wait_until(lambda: stored(canvas.db) == {}, "the shapes are deleted")
    canvas.ann.keyboard.press("Control+z")
    canvas.expect_dropped(0, 0)
    canvas.delete_last()
    expect(canvas.ann.locator(SHAPES)).to_have_count(49)
    canvas.ann.keyboard.press("Control+z")
    # The drop follows any write that the second undo has made.
    grab(canvas.ann)
    move(canvas.ann, 1, 0)
    canvas.ann.mouse.up()
    first = next(iter(canvas.corners))
    wait_until(lambda: stored(canvas.db)[first] == (1, 100), "the drop is stored")
    assert len(stored(canvas.db)) == 49


@pytest.mark.sample(1)
@pytest.mark.parametrize("count", [6, 50, 300])
def test_a_deletion_leaves_no_ghost_and_can_be_undone(canvas: Canvas, warnings: list[str]) -> None:
    canvas.ann.keyboard.press("Delete")
    expect(canvas.ben.locator(SHAPES)).to_have_count(0)
    assert canvas.db.count("outlines/*") == 0
    # Nothing is selected now, so this must not replace the undo.
    canvas.ann.keyboard.press("Delete")
    canvas.ann.keyboard.press("Control+z")
    canvas.expect_dropped(0, 0)
    outlines = dict(canvas.db.query("outlines/*"))
    assert outlines == {outline_key(key): SQUARE for key in canvas.corners}
    assert warnings == []


def test_delete_and_undo_cope_with_the_changes_of_others(canvas: Canvas) -> None:
    *_, restored, deleted = canvas.corners
    disconnect(canvas.ann)
    canvas.db.remove(outline_key(deleted))
    canvas.db.remove(deleted)
    canvas.ann.keyboard.press("Delete")
    reconnect(canvas.ann)
    expect(canvas.ben.locator(SHAPES)).to_have_count(0)
    expect(canvas.ann.locator("#problem")).to_be_empty()

    disconnect(canvas.ann)
    canvas.db.set_many({restored: {"x": 7, "y": 400, "hue": 0}, outline_key(restored): SQUARE})
    canvas.corners[restored] = (7, 400)
    canvas.ann.keyboard.press("Control+z")
    reconnect(canvas.ann)
    canvas.expect_dropped(0, 0)


def test_the_rules_bound_the_drags_of_a_visitor(db: TemporaryDatabase) -> None:
    start = {"x": -1000, "y": -1000, "hue": 359}
    visitor = db.visitor()

    def set_drag(tab: int, starts: object) -> None:
        visitor.set(f"drags/{visitor.user}/{tab}", {"id": 1, "starts": starts}, ephemeral=True)

    set_drag(0, {f"shapes/{n:017}": start for n in range(300)})
    with pytest.raises(NuntwistError, match="bytes"):
        set_drag(0, {f"shapes/{n:017}": start for n in range(400)})
    with pytest.raises(NuntwistError, match="integer"):
        set_drag(0, {"shapes/first": {"x": {"toString": 0}, "y": 0}})
    for tab in range(20):
        set_drag(tab, {})
    with pytest.raises(NuntwistError) as caught:
        set_drag(20, {})
    assert caught.value.kind == "forbidden"
