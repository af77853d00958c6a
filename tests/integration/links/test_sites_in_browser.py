"""``make demo-sites``: two linked nodes, each with the board open in a real browser."""

import re
from pathlib import Path
from typing import Any

import pytest

from examples.sites import demo as sites
from nuntwist.client import connect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.processes.harness import no_trace_of_trouble, wait_until

CARDS = """(main) => [...main.querySelectorAll("section")].map((column) =>
    [...column.querySelectorAll("li")].map((card) =>
        `${card.querySelector("textarea").value}: ${card.querySelector("output").value}`))"""


class Board:
    """The half of the demo's page that belongs to one site."""

    def __init__(self, page: Any, name: str) -> None:
        self.link = page.locator(f"#{name} .link")
        self.conflicts = page.locator(f"#{name} .conflicts li")
        self._frame = page.frame_locator(f"#{name} iframe")

    def add(self, text: str) -> None:
        self._frame.get_by_label("A new card").fill(text)
        self._frame.get_by_label("A new card").press("Enter")

    def click(self, card: int | str, *buttons: str) -> None:
        for button in buttons:
            self._frame.locator(f'[data-key="cards/{card}"]').get_by_label(button).click()

    def wait_for(self, *columns: list[str]) -> None:
        """Wait until the columns have these cards, each as "text: votes", in any order."""
        main, wanted = self._frame.locator("main"), [sorted(column) for column in columns]
        try:
            wait_until(lambda: [sorted(one) for one in main.evaluate(CARDS)] == wanted, "cards")
        finally:
            print("the board shows", main.evaluate(CARDS))


def test_both_boards_converge_after_a_cut_link_and_a_crash(
    browser: Any, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    with sites.running(tmp_path) as demo, browser.new_context() as context:
        page, errors = context.new_page(), []
        page.on("pageerror", lambda error: errors.append(error))
        page.goto(demo.url)
        harbor, ship = boards = Board(page, "harbor"), Board(page, "ship")
        # Before the script has loaded, Enter would submit the form and reload the frame.
        ship.wait_for(["Load the cargo: 0", "Paint the hull: 0", "Buy coffee: 0"], [], [])
        ship.add("Fix the radio")
        ship.click(0, "Vote")
        harbor.wait_for(
            ["Load the cargo: 1", "Paint the hull: 0", "Buy coffee: 0", "Fix the radio: 0"], [], []
        )
        page.get_by_role("button", name="Cut the link").click()
        for board in boards:
            expect(board.link).to_contain_text("Not connected")

        with connect(demo.ship.url, sites.DATABASE, token=demo.ship.token) as db:
            cards = db.watch("cards/*").next()
            (radio,) = (key for key in cards if cards[key]["text"] == "Fix the radio")
            harbor.add("Order fuel")
            harbor.click(0, "Vote", "Vote")
            harbor.click(1, "Move right")
            harbor.click(2, "Delete")
            harbor.wait_for(
                ["Load the cargo: 3", "Fix the radio: 0", "Order fuel: 0"],
                ["Paint the hull: 0"],
                [],
            )
            # Of two conflicting moves, the later one wins. Wait until the node of the site "harbor"
            # has its page's writes, so that the moves at the site "ship" are the later ones.
            with connect(demo.harbor.url, sites.DATABASE, token=demo.harbor.token) as other:
                wait_until(lambda: other.get("cards/2") is None, "the last write of the harbor")
            ship.add("Wash the deck")
            ship.click(0, "Vote", "Move right")
            ship.click(1, "Move right", "Move right")
            ship.click(radio.removeprefix("cards/"), "Delete")
            ship.wait_for(
                ["Buy coffee: 0", "Wash the deck: 0"], ["Load the cargo: 2"], ["Paint the hull: 0"]
            )
            # A page shows its writes before the node has them, so wait for the node before killing
            # it.
            wait_until(lambda: db.get(radio) is None, "the last write of the page")
        demo.ship.kill()
        demo.ship.start()
        ship.click(0, "Vote")

        page.get_by_role("button", name="Heal the link").click()
        for board in boards:
            board.wait_for(
                ["Order fuel: 0", "Wash the deck: 0"], ["Load the cargo: 5"], ["Paint the hull: 0"]
            )
            expect(board.link).to_have_text("Connected")
        conflict = (
            r'^cards/1\s+winner .*"column":2.*, written {}\s+loser .*"column":1.*, written {}$'
        )
        expect(harbor.conflicts).to_have_text([re.compile(conflict.format("there", "here"))])
        expect(ship.conflicts).to_have_text([re.compile(conflict.format("here", "there"))])

        harbor.click(1, "Move left")
        for board in boards:
            board.wait_for(
                ["Order fuel: 0", "Wash the deck: 0"],
                ["Load the cargo: 5", "Paint the hull: 0"],
                [],
            )
            expect(board.conflicts).to_have_count(0)
        assert errors == []
    no_trace_of_trouble(capfd.readouterr().err)
