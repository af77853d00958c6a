"""The steps of the tutorial, and the first lines of JavaScript, as a reader follows them."""

import re
import shlex
from pathlib import Path
from typing import Any

from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.guides import expect_printed
from tests.support.documents import ROOT, block, blocks
from tests.support.inputs.board import TUTORIAL, files_before
from tests.support.processes.dev import Dev
from tests.support.processes.programs import PYTEST, python


def add_card(page: Any, text: str) -> None:
    page.get_by_placeholder("A new card").fill(text)
    page.keyboard.press("Enter")


def test_each_step_of_the_tutorial_works_as_described(browser: Any, tmp_path: Path) -> None:
    folder = tmp_path / "board"
    (folder / "public").mkdir(parents=True)
    for name, text in files_before("## 3. Let visitors write").items():
        (folder / name).write_text(text)
    ann = browser.new_page()
    ben = browser.new_page()
    ann.on("dialog", lambda dialog: dialog.accept("Ann"))
    ben.on("dialog", lambda dialog: dialog.accept("Ben"))

    def read_until(place: str) -> None:
        for name, text in files_before(place).items():
            file = folder / name
            if not file.exists() or file.read_text() != text:
                is_loaded = name in ("rules.toml", "functions.py")
                dev.write(name, text, prints=f"Reloaded {name}" if is_loaded else "")
        for page in (ann, ben):
            page.goto(dev.url)

    with Dev(folder) as dev:
        read_until("## 3. Let visitors write")
        (command,) = re.findall(r"(?m)^nun-db (set .*)", TUTORIAL)
        python(folder, "-m", "nuntwist.cli", *shlex.split(command), NUN_URL=dev.url)
        expect(ann.locator("li")).to_have_text("Picnic")
        read_until("The node refuses it")
        add_card(ann, "Cinema")
        dev.wait_for("Refused set cards/")
        expect(ann.locator("li")).to_have_count(1)
        read_until("## 4. Count votes")
        add_card(ann, "Bowling")
        expect(ben.get_by_text("Bowling")).to_be_visible()
        read_until("## 5. Show who is online")
        ben.get_by_text("Bowling").click()
        expect(ann.locator("li")).to_have_text(["Bowling: 1 votes", "Picnic: 0 votes"])
        read_until("## 6. Go offline")
        expect(ann.locator("#here")).to_contain_text("Ben")
    add_card(ann, "Hiking")
    expect(ann.get_by_text("Hiking")).to_be_visible()
    with Dev(folder, port=dev.port) as dev:
        expect(ben.get_by_text("Hiking")).to_have_count(1)
        read_until("## 10. Deploy it")
        ben.get_by_role("button").click()
        expect(ann.locator("output")).to_have_text("Bowling")
        ben.close()
        expect(ann.locator("#here")).to_have_text("Here (1): Ann")
    assert "1 passed" in python(folder, *PYTEST)


def test_the_first_javascript_examples_run_in_a_new_application(
    browser: Any, tmp_path: Path
) -> None:
    python(tmp_path, "-m", "nuntwist.cli", "init", "notes")
    page = browser.new_page()
    guide = ROOT / "docs/guide/javascript.md"
    with (tmp_path / "notes/rules.toml").open("a") as rules:
        rules.write(block(guide, "toml", "Create an application"))
    (tmp_path / "notes/public/app.js").write_text("")
    with Dev(tmp_path / "notes") as dev:
        page.goto(dev.url)
        in_node_js = blocks(guide, "js", "With a bundler or in Node.js")
        in_browser = [script for script in blocks(guide, "js") if script not in in_node_js]
        expect_printed(page, in_browser)
