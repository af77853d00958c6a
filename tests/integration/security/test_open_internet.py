"""Normal use of, and attacks on, the Q&A example and the private boards example.

All tests share one replica set and one browser. Each attack is made both with raw JSON-RPC and with
the JavaScript client in a browser, through the primary and through a secondary.
"""

import json
import secrets
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.documents import ROOT
from tests.support.memory_nodes.signed_tokens import SECRET
from tests.support.processes.harness import LIMIT, Process, no_trace_of_trouble, wait_until
from tests.support.processes.replica_set import Nodes
from tests.support.processes.wire import Wire, create_with_rules

EXAMPLES = ROOT / "examples"
CONNECT = """async (database) => {
  localStorage.clear();
  indexedDB.deleteDatabase("nuntwist users");
  const db = (await import("/nuntwist.js")).connect({ database });
  await db.ready;
  return { db, heard: [] };
}"""
CALL = """async ({ db, heard }, text) => {
  const [method, { key, value, pattern, patterns, query, operations, ...rest }] = JSON.parse(text);
  const plain = (told) => told instanceof Map ? [...told] : told;
  const failure = ({ message, kind, data }) => ({ message, data: { ...data, kind } });
  const watch = (pattern, options) => new Promise((resolve, reject) => {
    const show = (told) => { heard.push(plain(told)); resolve({}); };
    const end = (error) => { heard.push({ method: "ended" }); reject(error); };
    options ? db.watch(pattern, options, show, end) : db.watch(pattern, show, end);
  });
  const { count, ...options } = rest;
  try {
    if (method === "watch" && patterns) return await watch(patterns[0]);
    if (method === "watch") return await (({ pattern, ...more }) => watch(pattern, more))(query);
    if (method === "transaction") return { result: await db.transaction(operations) };
    if (method === "remove" && key) return { result: await db.remove(key) };
    if (method === "remove") return { result: await db.removeMatching(pattern) };
    if (method === "increment") return { value: await db.increment(key) };
    if (method !== "get") return { result: await db[method](key, value, rest) };
    if (key) return { value: await db.get(key) };
    if (count) return { count: await db.count(pattern, options) };
    return { entries: [...(await db.query(pattern, options)).entries] };
  } catch (error) {
    return failure(error);
  }
}"""


class Console:
    """An anonymous visitor who uses the JavaScript client, with the same methods as `Wire`."""

    def __init__(self, page: Any, database: str) -> None:
        self._state = page.evaluate_handle(CONNECT, database)
        self.user: str = self._state.evaluate("({ db }) => db.user")

    def call(self, method: str, **params: Any) -> Any:
        return self._state.evaluate(CALL, json.dumps([method, params]))

    @property
    def heard(self) -> Any:
        return self._state.evaluate("({ heard }) => heard")

    def read_until(self, is_last: Callable[[Any], bool]) -> None:
        wait_until(lambda: any(is_last(one) for one in self.heard if "method" in one), "a message")

    def close(self) -> None:
        self._state.evaluate("({ db }) => db.close()")


Visitor = Wire | Console


def url_of(node: Process) -> str:
    return f"http://127.0.0.1:{node.address('HTTP')[1]}"


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Process]]:
    settings = {"NUN_PUBLIC_DIR": str(EXAMPLES), "NUN_WRITE_CONCERN": "majority"}
    with Nodes(tmp_path_factory.mktemp("set"), 3, **settings) as nodes:
        first = nodes.form()
        primary, secondary, third = (nodes.processes[(first + step) % 3] for step in range(3))
        for name in ("qa", "boards"):
            create_with_rules(primary, name, (EXAMPLES / name / "rules.toml").read_text())
        primary.admin("use-db qa qa-token", f"set-signing-keys keep {SECRET}")
        nodes.wait_until_equal()
        yield {"primary": primary, "secondary": secondary, "third": third}
        for node in nodes.processes:
            no_trace_of_trouble(node.log)


@pytest.fixture(scope="module")
def console_page(browser: Any) -> Any:
    return browser.new_context().new_page()


class Scene:
    """One database with an honest user, Ann, and an attacker, Eve, who use different nodes."""

    def __init__(self, database: str, eve: Visitor, node: Process, other: Process) -> None:
        self.eve, self.ann = eve, Wire(other, database)
        self._here = Wire(node, database, token=f"{database}-token")

    def write(self, values: dict[str, Any]) -> None:
        """Let Ann set keys one by one, and wait until Eve's node has them."""
        for key, value in values.items():
            assert kind(response := self.ann.call("set", key=key, value=value)) is None, response
        wait_until(lambda: self._here.call("get", key=key).get("version"), "the last key")

    def stored(self, pattern: str) -> dict[str, Any]:
        """Return what the back end sees on Eve's node."""
        entries = self._here.call("get", pattern=pattern, limit=1000)["entries"]
        return {entry["key"]: entry["value"] for entry in entries}

    def close(self) -> None:
        for client in (self.eve, self.ann, self._here):
            client.close()


@pytest.fixture(params=["wire-primary", "wire-secondary", "chromium-primary", "chromium-secondary"])
def stage(
    request: pytest.FixtureRequest, nodes: dict[str, Process], console_page: Any
) -> Iterator[Callable[[str], Scene]]:
    way, role = request.param.split("-")
    node, scenes = nodes[role], []

    def stage(database: str) -> Scene:
        if way == "chromium" and not console_page.url.startswith(url_of(node)):
            console_page.goto(f"{url_of(node)}/nuntwist.d.ts")
        eve = Wire(node, database) if way == "wire" else Console(console_page, database)
        scenes.append(Scene(database, eve, node, nodes["third"]))
        return scenes[-1]

    yield stage
    for scene in scenes:
        scene.close()


def kind(response: Any) -> str | None:
    """Return the kind of an error, or None for a result."""
    return response["data"]["kind"] if "message" in response else None


def sets(values: dict[str, Any]) -> list[dict[str, Any]]:
    return [{"op": "set", "key": key, "value": value} for key, value in values.items()]


@pytest.fixture
def name() -> str:
    """An id for a question or a board that is unique to this test."""
    return secrets.token_hex(4)


# -- attacks on the Q&A ----------------------------------------------------------------------------


@pytest.fixture
def qa(stage: Callable[[str], Scene], name: str) -> Scene:
    """Ann has asked the question ``name``, and has voted for it."""
    scene = stage("qa")
    scene.write({f"questions/{name}": {"text": "Why?"}, f"votes/{name}/{scene.ann.user}": True})
    return scene


def test_a_user_cannot_remove_or_change_the_question_of_another_user(qa: Scene, name: str) -> None:
    key, before = f"questions/{name}", qa.stored("questions/*")
    mine = {"text": "Mine", "author": qa.eve.user}
    responses = [
        qa.eve.call("remove", key=key),
        qa.eve.call("remove", pattern="questions/*"),
        qa.eve.call("transaction", operations=[{"op": "remove", "key": key}]),
        qa.eve.call("set", key=key, value=mine),
        qa.eve.call("merge", key=key, value=mine),
        qa.eve.call("merge", key=key, value={}, ttl_ms=1),
    ]
    assert [kind(response) for response in responses] == ["forbidden"] * 6
    assert qa.stored("questions/*") == before


def test_a_question_that_is_too_large_or_breaks_the_schema_is_refused(qa: Scene, name: str) -> None:
    key = f"questions/{name}-eve"
    for value in ({"text": {"a": 1}}, {"text": "x" * 281}, {"text": "a", "more": 1}, None):
        assert kind(qa.eve.call("set", key=key, value=value)) == "invalid"
    assert qa.stored(f"{key}*") == {}
    assert kind(qa.eve.call("set", key=key, value={"text": "Fine"})) is None
    assert kind(qa.eve.call("merge", key=key, value={"text": {"a": 1}})) == "invalid"
    assert kind(qa.eve.call("set", key=key, value={"text": "x" * 900_000})) == "too_large"
    # The oversized write was refused, but its bytes still count against Eve's upload limit, so even
    # a small write now fails.
    assert kind(qa.eve.call("set", key=key, value={"text": "x" * 280})) == "rate_limited"


def test_the_author_the_time_and_the_votes_cannot_be_forged(qa: Scene, name: str) -> None:
    key = f"questions/{name}-eve"
    for method in ("set", "merge"):
        forged = {"text": method, "author": qa.ann.user, "votes": 1000, "at": 1}
        assert kind(qa.eve.call(method, key=key, value=forged)) is None
        stored = qa.stored(f"{key}*")[key]
        assert stored.pop("at") > 1
        assert stored == {"text": method, "author": qa.eve.user, "votes": 0}


def test_a_user_can_vote_only_once_and_cannot_change_other_votes(qa: Scene, name: str) -> None:
    eve, own = qa.eve, f"votes/{name}/{qa.eve.user}"
    for key in (f"votes/{name}/anon:x", f"{own}/2", f"{own}2", f"votes/none/{eve.user}"):
        assert kind(eve.call("set", key=key, value=True)) == "forbidden"
    assert kind(eve.call("remove", key=f"votes/{name}/{qa.ann.user}")) == "forbidden"
    junk = {own: True} | {f"votes/{name}/junk{number}": True for number in range(20)}
    assert kind(eve.call("transaction", operations=sets(junk))) == "forbidden"
    assert kind(eve.call("set", key=own, value=20_000)) == "invalid"
    assert [kind(eve.call("set", key=own, value=True)) for _ in range(2)] == [None, "forbidden"]
    assert qa.stored(f"questions/{name}*")[f"questions/{name}"]["votes"] == 2


def test_an_attacker_cannot_fill_the_database_with_transactions_or_other_keys(
    qa: Scene, name: str
) -> None:
    eve, start = qa.eve, f"questions/{name}-"
    flood = sets({f"{start}{number}": {"text": "Spam"} for number in range(1000)})
    assert kind(eve.call("transaction", operations=flood)) in ("rate_limited", "too_large")
    pairs = [kind(eve.call("transaction", operations=flood[at : at + 2])) for at in (0, 2, 4)]
    assert pairs == [None, None, "rate_limited"]
    assert len(qa.stored(f"{start}*")) == 4
    for key in ("junk", f"{start}/below", f"online/{eve.user}", f"online/{eve.user}/2"):
        assert kind(eve.call("set", key=key, value="x")) == "forbidden"
    qa.write({f"{start}ann": {"text": "The limit of Eve is not mine."}})


def test_the_votes_of_others_do_not_leak(qa: Scene, name: str) -> None:
    def probes(key: str) -> list[Any]:
        return [
            qa.eve.call("get", key=key),
            qa.eve.call("watch", patterns=[key]),
            qa.eve.call("set", key=key, value=True, if_exists=False),
            qa.eve.call("set", key=key, value=True, if_exists=True),
            qa.eve.call("increment", key=key),
            qa.eve.call("remove", key=key),
            qa.eve.call("transaction", operations=[{"op": "check", "key": key, "if_exists": True}]),
        ]

    responses = probes(f"votes/{name}/{qa.ann.user}")
    assert {kind(response) for response in responses} == {"forbidden"}
    assert responses == probes(f"votes/{name}/anon:nobody")
    for pattern in ("*", "v*", f"votes/{name}/*", f"votes/{name}/{qa.eve.user}*"):
        assert kind(qa.eve.call("get", pattern=pattern, count=True)) == "forbidden"


def test_the_key_of_a_removed_question_cannot_be_reused_to_inherit_its_votes(
    qa: Scene, name: str
) -> None:
    key = f"questions/{name}"
    assert kind(qa.ann.call("remove", key=key)) is None
    assert kind(qa.eve.call("set", key=key, value={"text": "Mine now"})) == "forbidden"
    wait_until(lambda: not qa.stored(f"{key}*"), "the removal")


def test_a_query_whose_order_the_rules_do_not_list_is_refused(qa: Scene) -> None:
    assert qa.eve.call("get", pattern="questions/*", order_by="votes", limit=1)["entries"]
    for query in ({"order_by": "text"}, {"order_by": "author"}, {"shallow": True}):
        query |= {"pattern": "questions/*"}
        assert kind(qa.eve.call("get", **query)) == "forbidden"
        assert kind(qa.eve.call("watch", query=query)) == "forbidden"


# -- attacks on the boards -------------------------------------------------------------------------


@pytest.fixture
def boards(stage: Callable[[str], Scene], name: str) -> Scene:
    """Ann has the boards ``{name}`` and ``{name}2``. Eve is a member of only the first."""
    scene = stage("boards")
    for place, text in ((name, "shared"), (f"{name}2", "secret")):
        board = {"title": text, "admin": scene.ann.user, "closed": False}
        scene.write({f"boards/{place}": board, f"cards/{place}/1": {"text": text}})
        scene.write({f"invites/{place}/{text}": True})
    member = f"members/{name}/{scene.eve.user}/shared"
    assert kind(scene.eve.call("set", key=member, value="Eve")) is None
    return scene


def test_a_removed_member_gets_no_more_changes_and_cannot_rejoin(boards: Scene, name: str) -> None:
    eve, place = boards.eve, name
    member, cards = f"members/{place}/{eve.user}/shared", f"cards/{place}/*"
    assert kind(eve.call("watch", patterns=[cards])) is None
    assert kind(eve.call("watch", query={"pattern": cards, "order_by": "at", "limit": 9})) is None
    removals = [{"op": "remove", "key": key} for key in (member, f"invites/{place}/shared")]
    secret = sets({f"cards/{place}/2": {"text": "secret"}})
    assert kind(boards.ann.call("transaction", operations=secret + removals)) is None
    eve.read_until(lambda message: message.get("method") == "ended")
    responses = [
        eve.call("get", key=f"cards/{place}/2"),
        eve.call("watch", patterns=[cards]),
        eve.call("set", key=f"cards/{place}/3", value={"text": "I am back"}),
        eve.call("set", key=member, value="Eve"),
        eve.call("transaction", operations=sets({f"invites/{place}/shared": True, member: "Eve"})),
    ]
    assert [kind(response) for response in responses] == ["forbidden"] * 5
    assert f"cards/{place}/2" in boards.stored(cards)
    received = json.dumps(eve.heard)
    assert "shared" in received
    assert "secret" not in received


def test_a_member_cannot_query_or_watch_a_pattern_beyond_the_board(
    boards: Scene, name: str
) -> None:
    eve = boards.eve
    assert len(eve.call("get", pattern=f"cards/{name}/*")["entries"]) == 1
    wider = ["*", "cards/*", "boards/*", "members/*", f"members/{name}/*"]
    within_a_segment = [f"cards/{name}*", f"boards/{name}*", f"cards/{name}2/*", "c*"]
    for pattern in (*wider, *within_a_segment, f"invites/{name}/*"):
        assert kind(eve.call("get", pattern=pattern)) == "forbidden", pattern
        assert kind(eve.call("watch", patterns=[pattern])) == "forbidden", pattern


def test_another_board_does_not_leak_through_errors_or_queries(boards: Scene, name: str) -> None:
    eve = boards.eve

    def probes(place: str) -> list[Any]:
        key, pattern = f"cards/{place}/1", f"cards/{place}/*"
        return [
            eve.call("get", key=f"boards/{place}"),
            eve.call("get", key=f"invites/{place}/secret"),
            eve.call("get", pattern=pattern, count=True),
            eve.call("get", pattern=pattern, order_by="text", equal="secret", count=True),
            eve.call("set", key=key, value={"text": "a"}, if_exists=False),
            eve.call("merge", key=key, value={"text": 1}),
            eve.call("increment", key=key),
            eve.call("set", key=f"members/{place}/{eve.user}/shared", value="Eve"),
        ]

    responses = probes(f"{name}2")
    assert {kind(response) for response in responses} == {"forbidden"}
    assert responses == probes("none")
    beyond = {"from": f"cards/{name}/2", "to": "z"}
    assert eve.call("get", pattern=f"cards/{name}/*", **beyond)["entries"] == []


def test_a_member_cannot_take_the_rights_of_the_owner(boards: Scene, name: str) -> None:
    eve, place = boards.eve, name
    wanted = {
        f"boards/{place}": {"title": "Mine", "admin": eve.user, "closed": False},
        f"boards/{place}3": {"title": "Hers", "admin": boards.ann.user, "closed": False},
        f"invites/{place}/own": True,
        f"members/{place}/anon:friend/shared": "Friend",
        f"cards/{place}/1": {"text": "Spoiled"},
    }
    for key, value in wanted.items():
        assert kind(eve.call("set", key=key, value=value)) == "forbidden", key
        assert kind(eve.call("remove", key=key)) == "forbidden", key
    assert kind(eve.call("set", key=f"members/{place}/{eve.user}/own", value="Eve")) == "forbidden"
    assert kind(eve.call("merge", key=f"boards/{place}", value={"admin": eve.user})) == "forbidden"
    for part in ("cards", "members", "invites"):
        assert kind(eve.call("remove", pattern=f"{part}/{place}/*")) == "forbidden", part
    assert boards.stored(f"cards/{place}/*")[f"cards/{place}/1"]["text"] == "shared"


def test_a_former_owner_does_not_see_new_invitations(boards: Scene, name: str) -> None:
    eve, ann, place = boards.eve, boards.ann, f"{name}3"
    board = {"title": "Gift", "admin": eve.user, "closed": False}
    for key, value in ((f"boards/{place}", board), (f"invites/{place}/first", True)):
        assert kind(eve.call("set", key=key, value=value)) is None
    assert kind(eve.call("watch", patterns=[f"invites/{place}/*"])) is None
    boards.write({f"members/{place}/{ann.user}/first": "Ann"})
    assert kind(eve.call("merge", key=f"boards/{place}", value={"admin": ann.user})) is None
    boards.write({f"invites/{place}/secret": True})
    assert kind(eve.call("set", key=f"boards/{place}", value=board)) == "forbidden"
    assert kind(eve.call("remove", pattern=f"invites/{place}/*")) == "forbidden"
    received = json.dumps(eve.heard)
    assert "ended" in received
    assert "secret" not in received


# -- the pages -------------------------------------------------------------------------------------


@pytest.fixture
def visit(browser: Any) -> Iterator[Callable[[str], Any]]:
    """Open each page as a new user. At the end, assert that none had an error or overflowed."""
    pages, errors = [], []

    def visit(url: str) -> Any:
        page = browser.new_context(viewport={"width": 320, "height": 640}).new_page()
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("console", lambda line: errors.append(line.text) if line.type == "error" else None)
        page.goto(url)
        pages.append(page)
        return page

    yield visit
    widths = {page.evaluate("document.documentElement.scrollWidth") for page in pages}
    for page in pages:
        page.context.close()
    assert (errors, widths) == ([], {320})


def submit(page: Any, label: str, text: str, button: str) -> None:
    page.get_by_label(label).locator("visible=true").fill(text)
    page.get_by_role("button", name=button).click()


def test_visitors_ask_and_vote_and_a_moderator_removes_a_question(
    nodes: dict[str, Process], visit: Callable[[str], Any], tmp_path: Path
) -> None:
    back_end = Wire(nodes["primary"], "qa", token="qa-token")
    back_end.call("remove", pattern="questions/*")
    back_end.close()
    (tmp_path / "secret").write_text(SECRET)
    script = [sys.executable, EXAMPLES / "qa/moderator.py", tmp_path / "secret", "--url"]
    link = subprocess.check_output([*script, f"{url_of(nodes['third'])}/qa/"], timeout=LIMIT)
    ann, ben = (visit(f"{url_of(nodes[role])}/qa/") for role in ("primary", "secondary"))
    mia = visit(link.decode().strip())
    expect(mia.locator("#moderator")).to_be_visible()
    assert "token" not in mia.url
    ann.get_by_label("Your name").fill("Ann")
    submit(ann, "Your question", "<b>Why?</b>", "Ask")
    expect(ben.locator("#people")).to_contain_text("Ann")
    expect(ben.locator(".text")).to_have_text(["<b>Why?</b>"])
    expect(ben.locator(".edit")).to_be_hidden()
    submit(ben, "Your question", "x" * 280, "Ask")
    asked = ben.get_by_role("listitem").filter(has_text="Why")
    asked.get_by_label("Vote").click()
    expect(mia.locator(".vote span")).to_have_text(["1", "0"])

    ben.reload()
    expect(asked.get_by_label("Vote")).to_have_attribute("aria-pressed", "true")
    asked.get_by_label("Vote").click()
    expect(mia.locator(".vote span")).to_have_text(["0", "0"])
    ann.get_by_role("button", name="Edit").click()
    submit(ann, "Text of the question", "Why not?", "Save")
    mia.get_by_role("button", name="Newest").click()
    mia.get_by_role("listitem").filter(has_text="xxx").get_by_text("Remove").click()
    expect(ben.locator(".text")).to_have_text(["Why not?"])
    ann.get_by_role("button", name="Remove").click()
    expect(mia.locator("#count")).to_have_text("0 questions")


def test_a_guest_joins_a_board_and_is_removed(
    nodes: dict[str, Process], visit: Callable[[str], Any]
) -> None:
    ann = visit(f"{url_of(nodes['secondary'])}/boards/")
    submit(ann, "Title of a new board", "Trip", "Create")
    expect(ann.locator("h1")).to_have_text("Trip")
    submit(ann, "A new card", "<b>Tent</b>", "Add")
    ann.get_by_role("button", name="New invitation").click()
    link = ann.get_by_label("Link of an invitation").input_value()
    ben = visit(ann.url)
    expect(ben.locator("#closed")).to_be_visible()
    ben.goto(link)
    submit(ben, "Your name", "Ben", "Join")
    expect(ben.locator("#cards .text")).to_have_text(["<b>Tent</b>"])
    ben.get_by_role("link", name="All boards").click()
    ben.get_by_role("link", name="Trip").click()
    submit(ben, "A new card", "Map", "Add")
    expect(ann.locator("#cards .text")).to_have_text(["Map", "<b>Tent</b>"])

    ann.get_by_role("button", name="Remove").click()
    expect(ben.locator("#closed")).to_be_visible()
    expect(ben.locator("#cards li")).to_have_count(0)
    expect(ann.locator("#invites li")).to_have_count(0)
    ben.goto(link)
    submit(ben, "Your name", "Ben", "Join")
    expect(ben.locator("#closed")).to_be_visible()


def test_a_board_is_handed_over_and_closed(
    nodes: dict[str, Process], visit: Callable[[str], Any]
) -> None:
    ann = visit(f"{url_of(nodes['secondary'])}/boards/")
    submit(ann, "Title of a new board", "Party", "Create")
    submit(ann, "A new card", "Cake", "Add")
    ann.get_by_role("button", name="New invitation").click()
    ben = visit(ann.get_by_label("Link of an invitation").input_value())
    submit(ben, "Your name", "Ben", "Join")
    expect(ben.locator("#cards .text")).to_have_text(["Cake"])
    expect(ben.get_by_role("button", name="Delete")).to_have_count(0)

    ann.get_by_role("button", name="Make owner").click()
    expect(ann.locator("aside")).to_be_hidden()
    expect(ben.locator("#members li")).to_contain_text(["Former owner"])
    expect(ben.get_by_role("button", name="Delete")).to_have_count(1)
    submit(ann, "A new card", "Tea", "Add")
    expect(ben.locator("#cards .text")).to_have_text(["Tea", "Cake"])

    ben.on("dialog", lambda dialog: dialog.accept())
    ben.get_by_role("button", name="Close this board").click()
    for page in (ann, ben):
        expect(page.locator("#closed")).to_be_visible()
        expect(page.get_by_role("alert", include_hidden=True)).to_be_empty()
    back_end, board = Wire(nodes["primary"], "boards", token="boards-token"), ben.url.split("=")[1]
    for part in ("cards", "members", "invites"):
        assert back_end.call("get", pattern=f"{part}/{board}/*")["entries"] == []
    back_end.close()
