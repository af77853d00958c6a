"""The Node view of the console, in Chromium."""

from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from nuntwist.cli import main
from nuntwist.client import Admin, connect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.console import Console, check_accessible, poll, push
from tests.support.browsers.console import console as console  # a fixture
from tests.support.browsers.console import node as node  # a fixture
from tests.support.processes.command_line import url
from tests.support.processes.harness import PASSWORD, USER, Process, wait_until
from tests.support.processes.platforms import need_files
from tests.support.processes.replica_set import Nodes

HOSTILE = "<img/src=x/onerror=alert(1)>"
LONG_NUMBER = '{"value":[12345678901234567890123,"a, \\"b\\" ]"]}'


def stored(node: Process, database: str, key: str) -> str:
    with node.select(database) as client:
        return client.ask(f"get {key}")[0].decode().removeprefix("value ").rstrip("\n")


def test_the_overview_shows_the_load_and_the_members(console: Console, tmp_path: Path) -> None:
    with Nodes(tmp_path / "set", NUN_MAX_MEMORY="1MiB") as nodes:
        primary = nodes.form()
        console.node, other = nodes.processes[primary], (primary + 1) % 3
        console.node.create("d")
        console.node.post(f"use-db d tok; set a {'x' * 850_000}")
        page = console.open("node")
        expect(page.get_by_text("% of its memory limit")).to_be_visible()
        rows = page.get_by_role("table", name="Members and readers").get_by_role("row")
        expect(rows.filter(has_text="This node")).to_contain_text("Primary")
        expect(rows.filter(has_text="Secondary").filter(has_text="In sync")).to_have_count(2)
        writes = page.get_by_role("img", name="Writes of the last")
        expect(writes).not_to_have_accessible_name("Writes of the last 1 min: at most 0 a second")
        expect(writes.locator("polyline")).to_have_count(1)
        nodes.kill(other)
        expect(rows.filter(has_text=nodes.addresses[other])).to_contain_text("Not reached")
        nodes.kill((other + 1) % 3)
        expect(page.get_by_role("alert").first).to_contain_text("no primary")
        expect(page.get_by_text("Permanent loss of a majority").first).to_be_visible()
        check_accessible(page)


def test_a_session_is_found_by_the_id_of_its_client(console: Console) -> None:
    console.node.create("locks")
    page = console.open("node?tab=sessions")
    javascript_id = page.evaluate(
        """async () => {
            const { connect } = await import("/nuntwist.js");
            const db = connect({ database: "locks", token: "tok" });
            await db.ready;
            return db.id;
        }"""
    )
    with connect(url(console.node), "locks", token="tok") as db:
        for public_id in (javascript_id, db.id):
            page.get_by_label("Find sessions").fill(public_id)
            expect(page.locator("tbody tr")).to_have_count(1)
            expect(page.locator("tbody tr")).to_contain_text(f"db.id {public_id}")
        check_accessible(page)


def test_one_of_a_thousand_sessions_is_found_and_disconnected(console: Console) -> None:
    node = console.node
    node.admin("create-db many tok", "use-db many tok", f"create-user {HOSTILE} secret")
    node.admin("use-db many tok", f"set-permissions {HOSTILE} r *")
    with ExitStack() as clients:
        need_files(1_300)
        for _ in range(1_000):
            clients.enter_context(node.select("many")).ask("watch cards/*")
        wanted = clients.enter_context(node.select("many", f"{HOSTILE} secret"))
        wanted.ask("watch <b>bold")
        page, frames = console.context.new_page(), list[str]()
        page.on("websocket", lambda socket: socket.on("framereceived", lambda t: frames.append(t)))
        console.open("node?tab=sessions", page)
        expect(page.get_by_role("row")).to_have_count(26)
        files = "performance.getEntries().reduce((sum, one) => sum + (one.transferSize ?? 0), 0)"
        assert 0 < sum(map(len, frames)) < 200_000 - page.evaluate(files)
        first: Any = page.get_by_role("row").nth(1).text_content()
        page.get_by_role("button", name="Next").press("Enter")
        expect(page.get_by_role("row").nth(1)).not_to_have_text(first)
        expect(page.get_by_role("button", name="Next")).to_be_focused()
        page.get_by_label("Find sessions").fill("onerror")
        expect(page.get_by_role("row")).to_have_count(2)
        expect(page.get_by_role("row").last).to_contain_text("<b>bold")
        check_accessible(page)
        page.get_by_role("button", name="Disconnect").click()
        assert page.locator("main img, dialog img, b").count() == 0
        page.get_by_role("dialog").get_by_role("button", name="Disconnect").click()
        expect(page.get_by_text("No such session")).to_be_visible()
        assert wanted.rest() == b"error disconnected by an admin \n"


def test_a_conflict_between_linked_sites_is_resolved_in_the_console(
    console: Console, tmp_path: Path
) -> None:
    node = console.node
    with Process(tmp_path / "far") as far:
        node.create("shop")
        far.create("shop")
        Admin(url(far), USER, PASSWORD).create_user("shop", "ship", "secret", "s *")
        link = f"link-db shop {url(far)} ship secret"
        node.admin(link, "use-db shop tok", "set first 1")
        wait_until(lambda: stored(far, "shop", "first") == "1", "the link")
        node.admin(f"unlink-db shop {url(far)}", "use-db shop tok", f"set {HOSTILE} {LONG_NUMBER}")
        far.post(f"use-db shop tok; set {HOSTILE} <b>later")
        node.admin(link)
        page = console.open("node")
        expect(page.get_by_role("row").filter(has_text=url(far))).to_contain_text("Connected")
        page.get_by_role("link", name="Decide 1 conflict").click()
        expect(page.get_by_role("group", name="Another site")).to_contain_text("<b>later")
        check_accessible(page)
        assert page.locator("main img, b").count() == 0
        page.get_by_role("group", name="This site").get_by_role("button").click()
        expect(page.get_by_text("No open conflicts")).to_be_visible()
        wait_until(lambda: stored(far, "shop", HOSTILE) == LONG_NUMBER, "the decision")


def test_the_conflicts_of_an_arbiter_database_are_resolved_in_order(console: Console) -> None:
    node = console.node
    node.admin("create-db texts tok arbiter")
    with node.select("texts") as arbiter, node.select("texts") as writer:
        arbiter.ask("arbiter")
        for command in ("set a_1 x", "set a_1 y", "set a_1 two words"):
            writer.ask(command)
        writer.ask("set-safe a_1 0 two words more")
        writer.ask("set-safe a_1 0 the last one")
    page = console.open("node?tab=conflicts")
    expect(page.locator("pre")).to_have_text(["two words", "two words more"])
    # The second click must not decide the next conflict, whose button is in the same place.
    page.get_by_role("group", name="Conflicting write").get_by_role("button").dblclick(delay=150)
    expect(page.locator("pre")).to_have_text(["two words more", "the last one"])
    page.get_by_role("button", name="Write another value").click()
    page.get_by_role("textbox", name="Value").fill("of both")
    page.get_by_role("button", name="Decide").click()
    expect(page.get_by_text("No open conflicts")).to_be_visible()
    assert stored(node, "texts", "a_1") == "of both"


def test_a_conflict_that_has_taken_the_place_of_another_is_not_decided_unseen(
    console: Console,
) -> None:
    node = console.node
    node.admin("create-db drafts tok arbiter")
    with node.select("drafts") as arbiter, node.select("drafts") as writer:
        arbiter.ask("arbiter")
        for command in ("set k a", "set k b", "set k c", "set-safe k 0 d", "set-safe k 0 e"):
            writer.ask(command)
    page, other = console.open("node?tab=conflicts"), console.open("node?tab=conflicts")
    expect(page.locator("pre")).to_have_text(["c", "d"])
    push(other.get_by_role("group", name="Conflicting write"), "Keep this value")
    expect(other.locator("pre")).to_have_text(["d", "e"])
    poll(page)
    expect(page.locator("pre")).to_have_text(["d", "e"])
    choice = page.get_by_role("group", name="Stored value")
    push(choice, "Keep this value")
    expect(page.get_by_text("the conflict has changed meanwhile")).to_be_visible()
    push(choice, "Keep this value")
    expect(page.get_by_text("No open conflicts")).to_be_visible()


def test_a_downloaded_backup_can_be_restored(
    console: Console, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, values = console.node, {f"k{n}": f"é{n}" * 50_000 for n in range(8)}
    node.create("saved")
    with node.select("saved") as client:
        for key, value in values.items():
            client.ask(f"set {key} {value}")
    page = console.open("node")
    page.get_by_role("button", name="Download a backup").click()
    page.get_by_role("dialog").get_by_label("Databases").select_option("saved")
    with page.expect_download() as download:
        page.get_by_role("button", name="Download", exact=True).click()
    download.value.save_as(tmp_path / "saved.nun")
    node.admin("drop-db saved")
    for name, value in {"NUN_URL": url(node), "NUN_USER": USER, "NUN_PWD": PASSWORD}.items():
        monkeypatch.setenv(name, value)
    assert main(["restore", str(tmp_path / "saved.nun")]) == 0
    assert {key: stored(node, "saved", key) for key in values} == values
