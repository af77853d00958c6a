"""The tutorial's board runs unchanged in three deployments: a single node, nodes with an external
log store (an engine), and two linked sites."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from nuntwist.client import Admin, connect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.inputs.board import BOARD, BOARD_RULES
from tests.support.processes.command_line import url
from tests.support.processes.harness import PASSWORD, USER, Process, wait_until
from tests.support.processes.ports import free_ports
from tests.support.processes.wire import create_with_rules
from tests.support.servers import nats


@pytest.fixture
def nodes(kind: str, tmp_path: Path) -> Iterator[tuple[Process, Process]]:
    """The nodes for two visitors, each with the board's page, database and rules."""
    (tmp_path / "public").mkdir()
    (tmp_path / "public" / "board.html").write_text(BOARD)
    variables = {"NUN_PUBLIC_DIR": str(tmp_path / "public")}
    with ExitStack() as stack:
        if kind == "engine":
            server = stack.enter_context(nats.single(tmp_path))
            variables["NUN_OPLOG"] = nats.url_of(server.port)
        started = []
        for port in free_ports(1 if kind == "node" else 2):
            own = {**variables, "NUN_TCP_ADDR": f"127.0.0.1:{port}"}
            started.append(stack.enter_context(Process(tmp_path / str(port), variables=own)))
        first, second = started[0], started[-1]
        if kind == "engine":
            wait_until(
                lambda: all(":Primary" in n.admin("cluster-state") for n in started), "a set"
            )
        create_with_rules(first, "ideas", BOARD_RULES)
        if kind == "sites":
            create_with_rules(second, "ideas", BOARD_RULES)
            admin_of(first).create_user("ideas", "ship", "secret", "s *")
            admin_of(second).link_database("ideas", url(first), "ship", "secret")
        wait_until(lambda: "ideas" in admin_of(second).databases(), "the database")
        yield first, second


def admin_of(node: Process) -> Admin:
    return Admin(url(node), USER, PASSWORD)


@pytest.mark.parametrize("kind", ["node", "engine", "sites"])
def test_the_board_runs_unchanged(browser: Any, kind: str, nodes: tuple[Process, Process]) -> None:
    with browser.new_context() as one, browser.new_context() as other:
        ann, ben = pages = one.new_page(), other.new_page()
        for page, node, name in zip(pages, nodes, ("Ann", "Ben"), strict=True):
            page.on("dialog", lambda dialog, name=name: dialog.accept(name))
            page.goto(f"{url(node)}/board.html")
            expect(page.locator("#names")).to_contain_text(name)
        for page, text in ((ann, "tea"), (ben, "milk")):
            page.get_by_placeholder("A new card").fill(text)
            page.get_by_placeholder("A new card").press("Enter")
        for page in pages:
            page.get_by_text("milk").click()
        for page in pages:
            expect(page.locator("li")).to_have_text(["milk: 2 votes", "tea: 0 votes"])
        if kind != "sites":
            expect(ann.locator("#count")).to_have_text("2")
            expect(ben.locator("#count")).to_have_text("2")
            return

        # Both visitors vote for the same card while the sites are unlinked.
        admin_of(nodes[1]).unlink_database("ideas", url(nodes[0]))
        for page in pages:
            page.get_by_text("tea").click()
            expect(page.locator("li")).to_have_text(["milk: 2 votes", "tea: 1 votes"])
        admin_of(nodes[1]).link_database("ideas", url(nodes[0]), "ship", "secret")
        for page, node, name in zip(pages, nodes, ("Ann", "Ben"), strict=True):
            expect(page.get_by_text("tea")).to_have_text("tea: 2 votes")
            expect(page.locator("#here")).to_have_text(f"Here (1): {name}")
            assert admin_of(node).conflicts("ideas")["total"] == 0
        with (
            connect(url(nodes[0]), "ideas") as here,
            connect(url(nodes[1]), "ideas", token=here.anonymous_token) as there,
        ):
            assert there.user == here.user
