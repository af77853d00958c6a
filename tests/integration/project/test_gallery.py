"""``make demo`` in a real browser: the gallery, dragging, and the picture of the board."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from examples.gallery import demo, starting_data
from examples.gallery.temporary_node import ADMIN, TemporaryNode
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark

PICTURE_BYTES = 150_000
VIDEO, POST = '[data-key="cards/0"]', '[data-key="cards/3"]'


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TemporaryNode]:
    with demo.running(tmp_path_factory.mktemp("demo")) as node:
        yield node


@pytest.fixture
def page(browser: Any, node: TemporaryNode) -> Iterator[Any]:
    """The gallery in one browser profile, with the board's cards reset to their initial columns."""
    with demo.back_end(node, "examples") as db:
        for number, (text, column, _) in enumerate(starting_data.CARDS):
            db.merge(f"cards/{number}", {"text": text, "column": column})
    with browser.new_context(has_touch=True, viewport={"width": 1240, "height": 620}) as context:
        page, errors = context.new_page(), []
        page.on("pageerror", lambda error: errors.append(error))
        page.goto(f"{node.url}/gallery/")
        yield page
        assert errors == []


def open_example(page: Any, title: str) -> tuple[Any, Any]:
    """Click a card of the gallery, and return the frames of Ann and Ben."""
    page.get_by_role("heading", name=title, exact=True).click()
    ann, ben = (page.frame_locator(f'[title="What {name} sees"]') for name in ("Ann", "Ben"))
    return ann, ben


def submit(frame: Any, label: str, text: str) -> None:
    frame.get_by_label(label, exact=True).fill(text)
    frame.get_by_label(label, exact=True).press("Enter")


def centre(element: Any) -> tuple[float, float]:
    box = element.bounding_box()
    return box["x"] + box["width"] / 2, box["y"] + box["height"] / 2


def column(frame: Any, name: str) -> Any:
    return frame.locator("section").filter(has=frame.get_by_role("heading", name=name))


def open_board(page: Any) -> tuple[Any, Any]:
    frames = open_example(page, "Board")
    for frame in frames:
        expect(frame.locator("main li")).to_have_count(len(starting_data.CARDS))
        expect(frame.locator("#here li")).to_have_count(1)
    return frames


def pick_up(page: Any, element: Any, to: tuple[float, float]) -> None:
    page.mouse.move(*centre(element))
    page.mouse.down()
    page.mouse.move(*to, steps=4)


# -- the board -------------------------------------------------------------------------------------


def test_the_demo_runs_the_analysis(page: Any) -> None:
    """This test comes first, because the sample visits leave the chart within three minutes."""
    ann, ben = open_example(page, "Analysis with pandas")
    expect(ann.get_by_role("status")).to_contain_text("Live")
    # The demo starts with sample visits, which must fill many bars of the chart.
    expect(ann.locator('#bars div:not([title="0"])').nth(10)).to_be_attached()
    # Each frame has reported its own visit, and the click adds one.
    own = ben.locator("#pages li", has_text="/pages/analysis.html")
    expect(own.locator("b")).to_have_text("2")
    ann.get_by_role("button", name="Report a visit").click()
    expect(own.locator("b")).to_have_text("3")


def test_the_picture_of_the_board_can_be_taken_and_is_small(page: Any, tmp_path: Path) -> None:
    """The screenshot goes to a temporary folder, unless ``make picture`` names docs/images."""
    ann, ben = open_board(page)
    x, y = centre(column(ann, "Doing"))
    pick_up(page, ann.locator(f"{VIDEO} .grip"), (x + 55, y + 140))
    expect(column(ann, "Doing")).to_have_class("target")
    # Wait until Ben's frame shows Ann's pointer at its final position. The pointer is drawn with an
    # offset of 14 pixels.
    top = y + 140 - page.locator("iframe").first.bounding_box()["y"]
    page.frames[2].wait_for_function(
        "(top) => Math.abs(document.querySelector('.pointer')?.offsetTop - 14 - top) < 2", arg=top
    )
    expect(ben.locator(".pointer")).to_have_text("Ann")
    picture = page.screenshot(clip=page.locator("#visitors").bounding_box())
    assert len(picture) < PICTURE_BYTES
    Path(os.environ.get("NUNTWIST_PICTURES", tmp_path), "board.png").write_bytes(picture)


def test_a_mouse_drags_a_card_by_its_text(page: Any) -> None:
    ann, ben = open_board(page)
    pick_up(page, ann.locator(f"{VIDEO} textarea"), centre(column(ann, "Done")))
    page.mouse.up()
    expect(column(ben, "Done").locator(VIDEO)).to_be_visible()
    expect(ann.locator(".dragged, .target, textarea:focus")).to_have_count(0)
    # A click without a move edits the text.
    ben.locator(f"{VIDEO} textarea").click()
    page.keyboard.press("ControlOrMeta+a")
    page.keyboard.type("Film it\n")
    expect(ann.locator(f"{VIDEO} textarea")).to_have_value("Film it")


def test_escape_and_a_drop_outside_the_columns_move_nothing(page: Any) -> None:
    ann, ben = open_board(page)
    pick_up(page, ann.locator(f"{VIDEO} textarea"), centre(column(ann, "Done")))
    expect(ann.locator(".dragged")).to_have_count(1)
    page.keyboard.press("Escape")
    page.mouse.up()
    pick_up(page, ann.locator(f"{VIDEO} textarea"), centre(column(ann, "Done")))
    page.mouse.move(*centre(ann.locator("h1")))
    page.mouse.up()
    # Move another card. Writes arrive in order, so once Ben sees this move, he would also see any
    # move that the two cancelled drags had wrongly made.
    ann.locator(POST).get_by_label("Move right").click()
    expect(column(ben, "Done").locator(POST)).to_be_visible()
    expect(column(ben, "To do").locator(VIDEO)).to_be_visible()


def test_a_finger_drags_a_card_by_its_grip(page: Any) -> None:
    ann, ben = open_board(page)
    (x, y), (end_x, end_y) = centre(ann.locator(f"{VIDEO} .grip")), centre(column(ann, "Done"))
    screen = page.context.new_cdp_session(page)
    for kind, points in (
        ("touchStart", [{"x": x, "y": y}]),
        ("touchMove", [{"x": x + 30, "y": y + 30}]),
        ("touchMove", [{"x": end_x, "y": end_y}]),
        ("touchEnd", []),
    ):
        screen.send("Input.dispatchTouchEvent", {"type": kind, "touchPoints": points})
    expect(column(ben, "Done").locator(VIDEO)).to_be_visible()


def test_the_keyboard_moves_a_card_and_keeps_the_focus(page: Any) -> None:
    ann, ben = open_board(page)
    ben.locator(VIDEO).get_by_label("Move right").focus()
    for name in ("Doing", "Done"):
        page.keyboard.press("Enter")
        expect(column(ann, name).locator(VIDEO)).to_be_visible()


# -- two visitors in each example ------------------------------------------------------------------


def test_only_its_author_can_delete_a_card(page: Any) -> None:
    ann, ben = open_board(page)
    submit(ben, "A new card", "Buy cake")
    hers = column(ann, "To do").locator("li").nth(3)
    expect(hers).to_be_visible()
    expect(ann.get_by_role("button", name="Delete")).to_have_count(0)
    ben.get_by_role("button", name="Delete").click()
    expect(hers).to_have_count(0)


def test_each_visitor_has_a_vote_in_the_poll(page: Any) -> None:
    frames = open_example(page, "Poll")
    for frame in frames:
        expect(frame.locator("output")).to_have_text(["5", "7"])
    for frame in frames:
        frame.locator("#tabs").click()
    for frame in frames:
        expect(frame.locator("output")).to_have_text(["7", "7"])


def test_the_gallery_explains_how_to_build_the_chat(page: Any) -> None:
    page.route("**/chat/public/app.js", lambda route: route.fulfill(status=404))
    page.get_by_role("heading", name="Team chat").click()
    expect(page.locator("#example pre")).to_have_text("make chat")
    expect(page.locator("#example pre")).to_be_visible()
    expect(page.locator("iframe")).to_have_count(0)


def test_the_leaderboard_tells_the_visitors_apart(page: Any) -> None:
    ann, ben = open_example(page, "Leaderboard")
    expect(ben.locator("li")).to_have_count(len(starting_data.PEOPLE))
    ben.get_by_role("button", name="Play").click()
    expect(ann.locator("li:not(.mine)", has_text="Ben")).to_be_attached()
    expect(ben.locator("li.mine b")).to_have_text("Ben")


def test_only_its_author_can_edit_a_question(page: Any) -> None:
    ann, ben = open_example(page, "Questions for a talk")
    expect(ann.locator(".vote span")).to_have_text(["11", "7", "4", "2"])
    ann.get_by_label("Your question").fill("Why?")
    ann.get_by_role("button", name="Ask").click()
    hers, his = (frame.locator("#questions li", has_text="Why?") for frame in (ann, ben))
    his.get_by_label("Vote").click()
    expect(hers.locator(".vote span")).to_have_text("1")
    expect(hers.locator(".edit")).to_be_visible()
    expect(his.locator(".edit")).to_be_hidden()


def test_an_invitation_from_one_visitor_admits_the_other_to_a_private_board(page: Any) -> None:
    ann, ben = open_example(page, "Private boards")
    ann.get_by_role("button", name="Join").click()
    expect(ann.locator("#cards li")).to_have_count(len(starting_data.TRIP))
    ann.get_by_role("link", name="All boards").click()
    submit(ann, "Title of a new board", "Party")
    ann.get_by_role("button", name="New invitation").click()
    submit(page, "Address that Ben opens", ann.get_by_label("Link of an invitation").input_value())
    # Wait for the reload, because the page shows the first invitation until then.
    page.frames[2].wait_for_function(
        "performance.getEntriesByType('navigation')[0].type === 'reload'"
    )
    ben.get_by_role("button", name="Join").click()
    expect(ben.locator("h1")).to_have_text("Party")
    expect(ann.locator("#members li")).to_contain_text("Ben")


def test_the_demo_feeds_the_dashboard(page: Any, node: TemporaryNode) -> None:
    frames = open_example(page, "Dashboard")
    expect(frames[0].locator("output")).to_have_count(len(starting_data.FIGURES))
    with demo.back_end(node, "examples") as db:
        latest = first = db.get("figures/shoppers")
        while latest == first:
            demo.feed(db)
            latest = db.get("figures/shoppers")
    for frame in frames:
        expect(frame.locator("output").last).to_have_text(f"{latest:,}")


def test_returning_to_the_gallery_closes_the_frames(page: Any) -> None:
    open_example(page, "Poll")
    page.get_by_role("link", name="Examples").click()
    expect(page.get_by_role("link", name="Open the console")).to_be_visible()
    expect(page.locator("iframe")).to_have_count(0)


def test_the_gallery_links_to_the_console(page: Any, node: TemporaryNode) -> None:
    with page.expect_popup() as opened:
        page.get_by_role("link", name="Open the console").click()
    console = opened.value
    console.get_by_label("Admin name").fill(ADMIN)
    submit(console, "Password", node.password)
    expect(console.get_by_role("combobox", name="Database")).to_have_value("examples")
