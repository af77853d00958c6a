"""The pages of the tutorial, the guides and the examples, in a real browser with real nodes."""

import json
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.guides import expect_printed
from tests.support.browsers.stored import wait_until_stored
from tests.support.documents import block, blocks
from tests.support.inputs.board import BOARD, BOARD_RULES, ROOT, TUTORIAL
from tests.support.inputs.recipes import RECIPES, RULE_RECIPES
from tests.support.memory_nodes.signed_tokens import SECRET, signed
from tests.support.processes.harness import Process, clean_environment, wait_until
from tests.support.processes.ports import free_ports
from tests.support.processes.replica_set import Nodes
from tests.support.processes.wire import create_with_rules

RULES = (ROOT / "examples/pages/rules.toml").read_text()
CURL = re.findall(r"(?m)^curl .*", TUTORIAL.replace("\\\n", "").replace("/db/app/", "/db/ideas/"))


@pytest.fixture
def node(browser: Any, tmp_path: Path) -> Iterator[Process]:
    names = ("NUN_WS_ADDR", "NUN_HTTP_ADDR", "NUN_TCP_ADDR")
    ports = [f"127.0.0.1:{port}" for port in free_ports(3)]
    public = tmp_path / "public"
    shutil.copytree(ROOT / "examples/pages", public)
    (public / "tutorial.html").write_text(BOARD)
    variables = {**dict(zip(names, ports, strict=True)), "NUN_PUBLIC_DIR": str(public)}
    with Process(tmp_path / "node", variables=variables) as node:
        node.create("board", "board-token")
        create_with_rules(node, "ideas", BOARD_RULES)
        create_with_rules(node, "examples", RULES)
        yield node
        for context in browser.contexts:
            context.close()


def open_page(browser: Any, node: Process, file: str, name: str = "") -> Any:
    page = browser.new_context().new_page()
    page.on("dialog", lambda dialog: dialog.accept(name))
    page.on("pageerror", lambda error: print("page error:", error))
    page.on("console", lambda message: print("console:", message.text))
    page.goto(f"http://{node.variables['NUN_HTTP_ADDR']}/{file}")
    return page


def test_an_index_html_replaces_the_console_at_the_root_path(
    browser: Any, node: Process, tmp_path: Path
) -> None:
    page = open_page(browser, node, "")
    expect(page.get_by_label("Password")).to_be_visible()
    (tmp_path / "public" / "index.html").write_text("<h1>Welcome</h1>")
    page.reload()
    expect(page.get_by_role("heading")).to_have_text("Welcome")
    expect(open_page(browser, node, "console").get_by_label("Password")).to_be_visible()


def test_the_tutorial_board_shares_cards_votes_and_presence_across_a_restart(
    browser: Any, node: Process
) -> None:
    one, two = (
        open_page(browser, node, "tutorial.html", "Ann"),
        open_page(browser, node, "tutorial.html", "Ben"),
    )
    for page in (one, two):
        expect(page.locator("#here")).to_contain_text("Ann")
        expect(page.locator("#here")).to_contain_text("Ben")
    one.get_by_placeholder("A new card").fill("milk; remove votes")
    one.get_by_placeholder("A new card").press("Enter")
    expect(two.locator("li")).to_have_text("milk; remove votes: 0 votes")
    two.locator("li").click()
    expect(one.locator("li")).to_have_text("milk; remove votes: 1 votes")
    one.get_by_placeholder("A new card").fill("x" * 600)
    with one.expect_event("dialog") as refusal:
        one.get_by_placeholder("A new card").press("Enter")
    assert "500 bytes" in refusal.value.message
    node.stop()
    one.get_by_placeholder("A new card").fill("written offline")
    one.get_by_placeholder("A new card").press("Enter")
    node.start()
    expect(two.locator("li")).to_have_count(2)
    expect(one.locator("li")).to_have_count(2)
    two.close()
    expect(one.locator("#here")).to_have_text("Here (1): Ann")


def add_card(page: Any, text: str) -> None:
    page.get_by_placeholder("A new card").fill(text)
    page.get_by_placeholder("A new card").press("Enter")


def test_the_tutorial_board_keeps_its_cards_when_reloaded_offline(
    browser: Any, node: Process
) -> None:
    page = open_page(browser, node, "tutorial.html", "Ann")
    # The tutorial's page has no service worker to cache its files, so use the example's.
    worker = (
        (ROOT / "examples/pages/board-worker.js").read_text().replace("board.html", "tutorial.html")
    )
    Path(node.variables["NUN_PUBLIC_DIR"], "worker.js").write_text(worker)
    page.evaluate("navigator.serviceWorker.register('worker.js') && navigator.serviceWorker.ready")
    add_card(page, "milk")
    wait_until_stored(page, "cache", "milk")
    node.kill()
    add_card(page, "tea")
    page.reload()
    expect(page.locator("li")).to_have_count(2)
    page.get_by_text("milk").click()
    # Together with "tea", the page adds more cards offline than the rate limit allows at once. All
    # of them must still reach the node.
    for number in range(10):
        add_card(page, f"card {number}")
    page.reload()
    expect(page.locator("li")).to_have_count(12)
    node.start()
    other = open_page(browser, node, "tutorial.html", "Ben")
    expect(other.locator("li")).to_have_count(12)
    for one in (page, other):
        expect(one.locator("li").first).to_have_text("milk: 1 votes")
        expect(one.locator("#here")).to_contain_text("Ann")


def test_the_curl_commands_of_the_tutorial_write_and_watch_the_board(
    browser: Any, node: Process
) -> None:
    """The first command writes a card, and the second streams each change."""
    assert f"open http://{node.variables['NUN_HTTP_ADDR']}/" in node.log
    page = open_page(browser, node, "tutorial.html", "Ann")
    address = node.variables["NUN_HTTP_ADDR"]
    lines = [line.replace("127.0.0.1:3013", address) for line in CURL]
    put, events = [shlex.split(line.replace("$TOKEN", "ideas-token")) for line in lines]
    done = subprocess.run([*put, "-sS", "-i"], capture_output=True, text=True, timeout=60)
    assert "200 OK" in done.stdout
    expect(page.locator("li")).to_have_text("by curl: 0 votes")
    with subprocess.Popen([*events, "-sS"], stdout=subprocess.PIPE, text=True) as output:
        assert output.stdout is not None
        lines = [output.stdout.readline() for _ in range(3)]
        assert lines[0] == "event: changes\n"
        assert '"text":"by curl"' in "".join(lines)
        page.locator("li").click()
        while '"votes":1' not in output.stdout.readline():
            pass
        output.kill()


def test_the_examples_of_the_queries_guide_print_what_their_comments_say(
    browser: Any, node: Process
) -> None:
    """The scripts of the guide run one after another in one page."""
    guide = ROOT / "docs/guide/queries.md"
    rules = block(guide, "toml", "Allow the queries")
    create_with_rules(node, "app", 'auth.anonymous = "9/hour"\n' + rules)
    expect_printed(open_page(browser, node, "nuntwist.d.ts", "app-token"), blocks(guide, "js"))
    line = block(guide, "sh", "Queries over HTTP")
    line = line.replace("\\\n", "").replace("$TOKEN", "app-token")
    command = shlex.split(line.replace("127.0.0.1:3013", node.variables["NUN_HTTP_ADDR"]))
    done = subprocess.run([*command, "-sS"], capture_output=True, check=True, timeout=60)
    assert [one["key"] for one in json.loads(done.stdout)["entries"]] == ["questions/c"]


def test_the_guide_to_rules_moves_a_cart_and_deletes_an_account(
    browser: Any, node: Process
) -> None:
    create_with_rules(node, "app", RECIPES)
    node.admin("use-db app app-token", f"set-signing-keys keep {SECRET}")
    functions = [
        block(RULE_RECIPES, "js", "Keep a guest's data after sign-in"),
        block(RULE_RECIPES, "js", "Delete a user's data"),
    ]
    script = """async (token) => {
        const { connect } = await import("/nuntwist.js");
        const db = connect({ database: "app" });
        const backEnd = connect({ database: "app", token: "app-token" });
        const keys = async () => [...(await backEnd.query("*")).entries.keys()];
        FUNCTIONS
        await db.ready;
        for (const item of ["milk", "tea"]) await db.set(`carts/${db.user}/${item}`, 2);
        await signInWithCart(token);
        const moved = await keys();
        for (const id of [1, 2]) await db.set(`posts/${id}`, { text: "Mine" });
        await backEnd.set("posts/3", { text: "Not mine", author: "signed:ben" });
        await deleteAccount();
        return [moved, await keys()];
    }""".replace("FUNCTIONS", "".join(functions))
    token = signed(db="app", sub="ann", permissions=None, exp=time.time() + 600)
    moved, left = open_page(browser, node, "nuntwist.d.ts").evaluate(script, token)
    assert moved == ["carts/signed:ann/milk", "carts/signed:ann/tea"]
    assert left == ["posts/3"]


def test_the_chat_of_the_offline_guide_keeps_its_messages_when_reloaded_offline(
    browser: Any, node: Process
) -> None:
    """The guide's scripts and rules form a chat, which is reloaded while the node is down."""
    guide = ROOT / "docs/guide/offline.md"
    rules = block(guide, "toml", "Create the chat")
    for template in ("cards/{id}", "newest"):
        rules += f'[keys."{template}"]\nread = "anyone"\nwrite = "anyone"\n'
    create_with_rules(node, "app", rules)
    public = Path(node.variables["NUN_PUBLIC_DIR"])
    worker, _register = blocks(guide, "js", "Add a service worker")
    scripts = [script for script in blocks(guide, "js") if script != worker]
    html = block(guide, "html", "Create the chat")
    (public / "worker.js").write_text(worker)
    (public / "chat.js").write_text("".join(scripts) + "window.db = db;")
    (public / "index.html").write_text(f"""{html}<ul id="alerts"></ul>
        <script>
        window.alert = (text) => alerts.appendChild(document.createElement("li")).append(text);
        </script>""")
    page = open_page(browser, node, "")
    assert page.evaluate("db.get('newest').then((key) => db.get(key))") == {"text": "Milk"}
    wait_until(
        lambda: page.evaluate("navigator.serviceWorker.getRegistration().then((r) => !!r?.active)"),
        "the service worker",
    )
    page.get_by_placeholder("A message").fill("one")
    page.keyboard.press("Enter")
    assert page.evaluate("db.set('own', 1).catch((error) => error.kind)") == "forbidden"
    expect(page.locator("li")).to_have_count(0)
    wait_until_stored(page, "cache", '"one"')
    node.kill()
    page.evaluate("""() => {
        db.set("messages/0", { text: 7 }); // Its key sorts first, should the times be equal.
        db.transaction([{ op: "remove", key: "left" }, { op: "remove", key: "right" }]);
        db.add("messages/", { text: "two" });
    }""")
    wait_until_stored(page, "outbox", '"two"')
    page.reload()
    expect(page.locator("#list")).to_have_text("one 7 (sending) two (sending)")
    node.start()
    expect(page.locator("#list")).to_have_text("one two")
    refusals = ["Could not write messages/0: the", "Could not write left, right: the"]
    expect(page.locator("li")).to_contain_text(refusals)


# -- examples --------------------------------------------------------------------------------------


def test_the_board_gives_a_refused_card_back(browser: Any, node: Process) -> None:
    page = open_page(browser, node, "board.html")
    field = page.get_by_label("A new card")
    text = "x" * 300
    field.evaluate(
        "(field, text) => { field.value = text; field.removeAttribute('maxlength') }", text
    )
    field.press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("That was not saved")
    expect(field).to_have_value(text)


def test_the_pandas_example_shows_statistics_of_page_visits(browser: Any, node: Process) -> None:
    one = open_page(browser, node, "analysis.html")
    expect(one.get_by_role("status")).to_contain_text("Start the analysis")
    node.post("use-db examples examples-token; set visits/very/wrong 7")
    url = f"http://{node.variables['NUN_HTTP_ADDR']}"
    command = [sys.executable, str(ROOT / "examples/programs/analysis.py"), "--url", url]
    with subprocess.Popen(command, env=clean_environment(TOKEN="examples-token")) as program:
        try:
            expect(one.locator("#visits")).to_have_text("1")
            open_page(browser, node, "analysis.html").get_by_role("button").click()
            expect(one.locator("#pages li")).to_have_text(["/analysis.html3"])
            expect(one.locator("#visitors")).to_have_text("2")
            expect(one.locator("#bars div")).to_have_count(36)
        finally:
            program.kill()


def test_the_board_example_shares_cards_edits_votes_and_pointers(
    browser: Any, node: Process
) -> None:
    one, two = open_page(browser, node, "board.html"), open_page(browser, node, "board.html")
    one.get_by_label("Your name").fill("Ann")
    one.get_by_label("Your name").press("Enter")
    expect(two.locator("#here")).to_contain_text("Ann")
    text = "<img src=x onerror=alert(1)>"
    one.get_by_label("A new card").fill(text)
    one.get_by_label("A new card").press("Enter")
    card, same = one.locator("main li"), two.locator("main li")
    expect(same.get_by_label("Text")).to_have_value(text)
    same.get_by_label("Vote").click()
    card.get_by_label("Move right").click()
    expect(card.get_by_label("Vote")).to_have_text("▲ 1")
    expect(two.locator("section", has_text="Doing").locator("li")).to_have_count(1)
    same.get_by_label("Text").fill("tea")
    same.get_by_label("Text").press("Enter")
    expect(card.get_by_label("Text")).to_have_value("tea")
    one.mouse.move(100, 200)
    one.mouse.move(110, 210)
    expect(two.locator(".pointer")).to_have_text("Ann")
    expect(same.get_by_label("Delete")).to_be_hidden()
    card.get_by_label("Delete").click()
    expect(same).to_have_count(0)
    one.close()
    expect(two.locator(".pointer")).to_have_count(0)


def test_the_board_loads_and_works_while_the_node_is_down(browser: Any, node: Process) -> None:
    page = open_page(browser, node, "board.html?name=Ann")
    page.evaluate("navigator.serviceWorker.ready")
    add_card(page, "milk")
    wait_until_stored(page, "cache", "milk")
    node.kill()
    page.reload()
    milk = page.locator("main li").last
    expect(milk.get_by_label("Text")).to_have_value("milk")
    milk.get_by_label("Vote").click()
    milk.get_by_label("Move right").click()
    add_card(page, "tea")
    page.reload()
    expect(page.get_by_role("status").first).to_contain_text("Offline")
    expect(page.locator("main li")).to_have_count(2)
    expect(page.get_by_label("Delete").last).to_be_visible()
    node.start()
    other = open_page(browser, node, "board.html")
    for one in (page, other):
        expect(one.get_by_label("Vote")).to_have_text(["▲ 0", "▲ 1"])
        expect(one.locator("section", has_text="Doing").get_by_label("Text")).to_have_value("milk")
    expect(other.locator("#here")).to_have_text("Ann")
    milk.get_by_label("Vote").click()
    expect(other.get_by_label("Vote")).to_have_text(["▲ 0", "▲ 0"])


def test_the_examples_use_the_user_from_the_login_instead_of_the_remembered_one(
    browser: Any, node: Process
) -> None:
    """After the database is recreated, the node does not know the user that the page remembers."""
    page = open_page(browser, node, "poll.html")
    steps = [("poll", "Tabs", "output"), ("leaderboard", "Play", "#count")]
    for name, button, figure in [steps[0], *steps]:
        page.goto(f"http://{node.variables['NUN_HTTP_ADDR']}/{name}.html")
        expect(page.locator(figure).first).to_have_text("0")
        if name == "leaderboard":
            page.get_by_label("Your name").fill("Ann")
        page.get_by_role("button", name=button).click()
        expect(page.locator(figure).first).to_have_text("1")
        expect(page.locator(".mine")).to_have_count(1)
        page.goto("about:blank")
        node.admin("drop-db examples")
        create_with_rules(node, "examples", RULES)


def test_boards_on_three_nodes_converge_after_the_primary_is_killed(
    browser: Any, tmp_path: Path
) -> None:
    """The primary's window is offline until that node restarts, and the other windows keep
    working."""
    settings = {"NUN_PUBLIC_DIR": str(ROOT / "examples/pages"), "NUN_WRITE_CONCERN": "majority"}
    with Nodes(tmp_path, 3, **settings) as nodes:
        nodes.keep_http_ports()
        create_with_rules(nodes.processes[nodes.form()], "examples", RULES)
        nodes.wait_until_equal()
        pages = [open_page(browser, process, "board.html") for process in nodes.processes]

        def add_cards() -> None:
            for page in pages:
                page.get_by_label("A new card").fill("milk")
                page.get_by_label("A new card").press("Enter")

        def expect_cards(counts: list[int]) -> None:
            for page, count in zip(pages, counts, strict=True):
                expect(page.locator("main li")).to_have_count(count, timeout=60_000)

        add_cards()
        expect_cards([3, 3, 3])
        killed = nodes.primary()
        nodes.kill(killed)
        add_cards()
        # The two online pages each see two new cards. The page of the killed node sees only its
        # own, which is still pending.
        expect_cards([4 if place == killed else 5 for place in range(3)])
        nodes.start(killed)
        expect_cards([6, 6, 6])
        for page in pages:
            page.context.close()


def test_the_dashboard_example_shows_the_values_sent_by_its_curl_command(
    browser: Any, node: Process
) -> None:
    pages = [open_page(browser, node, "dashboard.html") for _ in range(2)]
    line = shlex.split(pages[0].locator("pre").inner_text().replace("$TOKEN", "examples-token"))
    for figure in ("42", "1043"):
        sent = [figure if word == "42" else word for word in line]
        subprocess.run([*sent, "-sS", "--fail"], check=True, capture_output=True, timeout=60)
        for page in pages:
            expect(page.locator("section")).to_contain_text("visitors")
            expect(page.locator("output")).to_have_text(f"{int(figure):,}")


def test_the_leaderboard_example_shows_the_top_twenty_scores(browser: Any, node: Process) -> None:
    one, two = (open_page(browser, node, "leaderboard.html") for _ in range(2))
    one.get_by_label("Your name").fill("<b>Ann</b>")
    one.get_by_role("button", name="Play").click()
    expect(two.locator("li b")).to_have_text("<b>Ann</b>")
    expect(one.locator("#result")).to_contain_text("place 1.")
    two.get_by_role("button", name="Add 100").click()
    expect(one.locator("#count")).to_have_text("101")
    expect(one.locator("li")).to_have_count(20)
    stored = one.request.get(
        f"http://{node.variables['NUN_HTTP_ADDR']}/v1/db/examples/keys?limit=2000&token=examples-token"
    )
    points = sorted((entry["value"]["points"] for entry in stored.json()["entries"]), reverse=True)
    expect(one.locator("li data")).to_have_text([f"{number:,}" for number in points[:20]])
    two.get_by_role("button", name="Remove mine").click()
    # Pass a list, so that the check waits instead of failing while several elements match.
    expect(one.locator("li b")).to_have_text(["<b>Ann</b>"])
    one.get_by_role("button", name="Remove mine").click()
    expect(two.locator("#count")).to_have_text("0")
    expect(two.locator("li")).to_have_count(0)


def test_the_poll_example_counts_one_vote_for_each_user(browser: Any, node: Process) -> None:
    one, two = open_page(browser, node, "poll.html"), open_page(browser, node, "poll.html")
    one.get_by_role("button", name="Tabs").click()
    for choice in ("Spaces", "Tabs", "Tabs"):
        two.get_by_role("button", name=choice).click()
    for page in (one, two):
        expect(page.locator("output").first).to_have_text("2")
        expect(page.locator("output").last).to_have_text("0")


def test_an_example_without_its_database_explains_how_to_create_it(
    browser: Any, node: Process
) -> None:
    node.admin("drop-db examples")
    for file in ("board", "dashboard", "leaderboard", "poll"):
        page = open_page(browser, node, f"{file}.html")
        expect(page.locator("[role=status]")).to_contain_text("Make the database first")
