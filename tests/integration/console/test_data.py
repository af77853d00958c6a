"""The Data and Live views of the console, in Chromium. Each test has its own database."""

import json
import re
from pathlib import Path
from typing import Any

import pytest

from nuntwist.features.backups.import_sources import read_lines
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.console import (
    Console,
    Stored,
    check_accessible,
    edit,
    press,
    push,
    save,
)
from tests.support.browsers.console import console as console  # a fixture
from tests.support.browsers.console import node as node  # a fixture
from tests.support.browsers.console import stored as stored  # a fixture
from tests.support.cases import CAMPAIGN
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import PASSWORD, Process
from tests.support.processes.replica_set import Nodes

Page = Any
MARKUP = "<img/src=x/onerror=window.hurt=1><script>window.hurt=1</script>"


def keys(page: Page) -> Any:
    return page.locator(".keys tbody a")


# -- the tree and the table ------------------------------------------------------------------------


def test_the_tree_and_the_table_follow_changes(stored: Stored) -> None:
    page = stored.open("data")
    expect(page.get_by_text("No keys yet")).to_be_visible()
    check_accessible(page)
    stored.client.set_many({"rooms/1/ann": {"age": 1}, "rooms/1/ben": {"age": 2}, "top": 3})
    expect(page.get_by_role("link", name="All keys")).to_have_text("All keys3")
    press(page, "Prefixes in rooms/")
    page.get_by_role("link", name="1 2").click()
    expect(keys(page)).to_have_text(["ann", "ben"])
    assert page.url.endswith(f"#/data?db={stored.name}&prefix=rooms/1/")
    # Disable the timer that removes the highlight, so that a slow machine still sees it.
    page.evaluate(
        """() => { const later = setTimeout;
        window.setTimeout = (call, ms) => (ms === 2000 ? 0 : later(call, ms)); }"""
    )
    stored.client.merge("rooms/1/ben", {"age": 7})
    expect(page.locator("tr.changed td")).to_have_text(["ben", "7", "", "9 B"])
    stored.client.remove("rooms/1/ann")
    expect(keys(page)).to_have_text(["ben"])
    expect(page.get_by_role("link", name="rooms 1")).to_be_visible()
    check_accessible(page)


def test_the_table_shows_the_bytes_of_each_value_as_json(stored: Stored) -> None:
    stored.client.set_many({"a": "né", "b": ["x" * 2_044]})
    page = stored.open("data")
    sizes = page.locator(".keys td.size")
    expect(sizes).to_have_text(["5 B", "2 KiB"])
    expect(sizes.last).to_have_attribute("title", "2,048 bytes")
    stored.client.set("a", None)
    expect(sizes.first).to_have_text("4 B")


def test_the_tree_finds_prefixes_behind_many_keys(stored: Stored) -> None:
    stored.run("set z/1 1", *(f"set k{n} {n}" for n in range(4_000)))
    page = stored.open("data")
    prefixes = page.locator(".level a")
    expect(prefixes).to_have_text(["z1"])
    # A count is the only live query of the console that has no limit.
    expect(page.get_by_text("of 4,001 keys")).to_be_visible()
    stored.client.set_many({"a/1": 1, "z/2": 2})
    expect(prefixes).to_have_text(["a1", "z2"])
    stored.client.remove_matching("z/*")
    stored.client.remove("a/1")
    expect(page.get_by_text("No prefixes found")).to_be_visible()


def test_the_tree_offers_to_search_the_keys_that_it_does_not_watch(stored: Stored) -> None:
    stored.run(*(f"set k{n} {n}" for n in range(300)))
    page = stored.open("data")
    note = page.locator(".level .hint")
    expect(note).to_have_text(re.compile("No prefixes found.*new prefixes may be missing"))
    stored.client.set("k2/1", 1)
    push(page, "Look again")
    expect(page.locator(".level a")).to_have_text(["k21"])
    expect(note).to_contain_text("new prefixes may be missing")
    stored.client.remove_matching("k*")
    expect(note).to_have_text("No prefixes here.")
    expect(page.get_by_role("button", name="Look again")).to_be_hidden()


def test_the_tree_says_if_it_has_not_searched_all_keys(stored: Stored) -> None:
    stored.run("set z/1 1", *(f"set k{n} {n}" for n in range(12_000)))
    page = stored.open("data")
    expect(page.get_by_text("No prefixes found so far")).to_be_visible()
    press(page, "Look further")
    expect(page.locator(".level a")).to_have_text(["z1"])


def test_keys_sorted_by_a_field_can_be_paged_through_and_reopened_by_url(stored: Stored) -> None:
    stored.client.set_many({f"c/{n:03}": {"votes": -n} for n in range(120)})
    page = stored.open("data", "prefix=c/")
    press(page, "votes")
    expect(keys(page).first).to_have_text("119")
    press(page, "Next")
    expect(page.get_by_text("51\N{EN DASH}100 of 120 keys")).to_be_visible()
    expect(keys(page).first).to_have_text("069")
    expect(keys(stored.console.open(page.url.partition("#/")[2])).first).to_have_text("069")
    press(page, "Next")
    expect(keys(page)).to_have_count(20)
    expect(page.get_by_role("button", name="Next")).to_be_disabled()
    press(page, "Previous")
    expect(keys(page).first).to_have_text("069")
    press(page, "Descending")
    expect(keys(page).first).to_have_text("000")
    page.get_by_label("Order by").fill("a..b")
    page.keyboard.press("Enter")
    expect(page.locator(".empty")).to_contain_text("`order_by` takes a field")


def test_a_filter_applies_to_the_rows_the_count_and_the_paging(stored: Stored) -> None:
    stored.client.set_many(
        {f"c/{n:03}": {"odd": n % 2 == 1, "by": {"name": "a, b"}, "n": -n} for n in range(120)}
    )
    page = stored.open("data", "prefix=c/&order=n")

    def filter_by(text: str) -> None:
        page.get_by_label("Where").fill(text)
        page.keyboard.press("Enter")

    expect(keys(page).first).to_have_text("119")
    filter_by('odd=false, by.name = "a, b"')
    expect(keys(page).first).to_have_text("118")
    check_accessible(page)
    press(page, "Next")
    expect(page.get_by_text("51\N{EN DASH}60 of 60 keys")).to_be_visible()
    expect(keys(stored.console.open(page.url.partition("#/")[2])).first).to_have_text("018")
    refused = {"odd": "once", "n=[]": "a string", "n=1,n=2": "once", f"n={2**53 + 1}": "round"}
    refused |= {"n>=7": "only equality", "n=1 and odd=true": "commas", "odd=1, n!=7": "equality"}
    for wrong, reason in {**refused, "n=x": "No value has n=x"}.items():
        filter_by(wrong)
        expect(page.locator(".empty")).to_contain_text(reason)
    press(page, "Remove the filter")
    expect(keys(page).first).to_have_text("119")


def test_markup_in_keys_and_values_is_shown_as_text(stored: Stored) -> None:
    live = stored.open("live")
    expect(live.get_by_text("Listening")).to_be_visible()
    names = sorted([MARKUP, "__proto__", "a&key=b#%2F+?", "javascript:alert(1)", "k" * 4000])
    stored.client.set_many({name: {MARKUP: MARKUP, "__proto__": 1} for name in names})
    # Only a classic client can create these keys.
    stored.run("set ../up 1", "set k* 2")
    page = stored.open("data")
    expect(keys(page)).to_have_text(sorted([*names, "../up", "k*"]))
    expect(live.locator("tbody tr")).to_have_count(7)
    for name in [*names, "../up", "k*"]:
        assert json.loads(edit(page, name).input_value()) == stored.client.get(name)
        page.keyboard.press("Escape")
    for one in (page, live):
        assert one.evaluate("window.hurt") is None
        expect(one.locator("main img, main script")).to_have_count(0)
        check_accessible(one)


def test_a_right_to_left_override_is_shown_escaped_and_saved_unchanged(stored: Stored) -> None:
    override = "\N{RIGHT-TO-LEFT OVERRIDE}"
    stored.client.set(f"a{override}nimda", [f"b{override}c"])
    page = stored.open("data")
    expect(page.locator("tbody td")).to_have_text([r"a\u202enimda", r'["b\u202ec"]', "9 B"])
    keys(page).click()
    expect(page.get_by_text("It has no TTL now")).to_be_visible()
    save(page)
    assert stored.client.get(f"a{override}nimda") == [f"b{override}c"]


def test_the_ttl_of_a_key_that_ends_in_a_semicolon_is_shown(stored: Stored) -> None:
    stored.client.set("k;", 1, ttl_ms=3_600_000)
    page = stored.open("data")
    edit(page, "k;")
    expect(page.get_by_text("It expires on")).to_be_visible()


def test_values_of_a_megabyte_are_loaded_one_at_a_time(stored: Stored) -> None:
    big = ["x" * 996] * 1000
    stored.client.set_many({f"big/{n}": big for n in range(3)})
    page = stored.open("data")
    expect(keys(page)).to_have_text(["big/0"])
    assert len(page.locator("tbody").inner_text()) < 300
    press(page, "Next")
    edit(page, "big/1")
    page.keyboard.press("ArrowRight")
    page.keyboard.insert_text("1,")
    save(page)
    assert stored.client.get("big/1") == [1, *big]


def test_a_long_key_shows_its_end_and_a_timestamp_is_shown_as_a_date(stored: Stored) -> None:
    key = f"messages/tea/anon:{'f' * 32}/the-last-one"
    value = {"at": 1_700_000_000_000, "seenAt": 1_700_000_000, "id": 1_700_000_000_000}
    stored.client.set(key, value)
    page = stored.open("data", "prefix=messages/te")
    expect(keys(page)).to_have_text([key.removeprefix("messages/")])
    is_cut = "one => one.scrollWidth > one.clientWidth"
    assert page.locator(".clipped > span").evaluate(is_cut)
    assert not page.locator("td").first.evaluate(is_cut)
    expect(page.locator("time")).to_have_text([re.compile(r"^Nov 1[45], 2023, \d\d:\d\d:20$")] * 2)
    expect(page.locator("td .json-number")).to_have_text("1700000000000")
    assert json.loads(edit(page, key).input_value()) == value
    expect(page.get_by_role("dialog")).to_contain_text("seenAt: Nov 1")


# -- removing --------------------------------------------------------------------------------------


def test_the_selected_keys_are_removed_after_confirmation(stored: Stored) -> None:
    stored.run("set ../up 1", "set a 1", "set k* 2", "set keep 3")
    page = stored.open("data")
    page.get_by_label("Select all keys").check()
    page.get_by_label("Select keep").uncheck()
    stored.client.remove("a")
    press(page, "Remove 2 selected")
    expect(page.get_by_role("dialog", name="Remove 2 keys?")).to_contain_text("../upk*")
    check_accessible(page)
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert stored.client.count("*") == 3
    press(page, "Remove 2 selected")
    save(page, "Remove 2 keys")
    expect(keys(page)).to_have_text(["keep"])
    # To empty the database, its name must be typed.
    press(page, "Remove all")
    press(page, "Remove 1 key")
    expect(page.locator("dialog input:invalid")).to_be_focused()
    assert stored.client.count("*") == 1
    page.keyboard.type(stored.name)
    save(page, "Remove 1 key")
    assert stored.client.count("*") == 0


def test_remove_all_removes_the_keys_that_match_the_prefix_and_the_filter(stored: Stored) -> None:
    stored.run("set other 1", *(f'set m/{n} {{"spam":{n % 5}}}' for n in range(2_500)))
    page = stored.open("data", "prefix=m/&where=spam%3D1")
    press(page, "Remove all")
    described = f"m/* whose values have spam=1 in {stored.name}, on all pages. Keys that are"
    expect(page.get_by_role("dialog")).to_contain_text(described)
    save(page, "Remove 500 keys")
    assert stored.client.count("m/*", where={"spam": 1}) == 0
    press(page, "Remove the filter")
    press(page, "Remove all")
    save(page, "Remove 2,000 keys")
    expect(page.get_by_text("Removed 2,000 keys.")).to_be_visible()
    assert stored.client.count("*") == 1


# -- the editor ------------------------------------------------------------------------------------


def test_invalid_json_can_be_corrected_with_the_keyboard_alone(stored: Stored) -> None:
    stored.run('set card {"text": "tea", votes: 2}')
    page = stored.open("data")
    keys(page).focus()
    page.keyboard.press("Enter")
    expect(page.get_by_text("This is a string, although it looks like JSON")).to_be_visible()
    assert page.url.endswith("&key=card")
    page.keyboard.press("Shift+Tab")
    page.keyboard.press("ArrowUp")
    expect(page.get_by_text("Line 1, column 17: Expected a name in double quotes")).to_be_visible()
    expect(page.locator("mark")).to_have_text("votes")
    page.keyboard.press("Control+Enter")
    expect(page.get_by_role("alert")).to_contain_text("not JSON")
    check_accessible(page)
    # The failed save has selected the invalid text, so typing replaces it.
    page.keyboard.type('"votes"')
    page.keyboard.press("Control+Enter")
    expect(keys(page)).to_be_focused()
    assert stored.run("get card") == 'value {"text":"tea","votes":2}'
    expect(page).not_to_have_url(f"{stored.console.url}#/data?db={stored.name}&key=card")


def test_the_position_of_each_json_syntax_error_is_found(console: Console) -> None:
    # In each case, ^ marks the position of the error.
    cases = ["^", "[1,^]", '{"a"^1}', '{"a":1 ^"b":2}', "[1^", "^01", '[^"a]', '^"\\x"', "1^,"]
    cases += ["[[],{}^}", "{^1:2}", "[^NaN]", '{"a":^}', "^\N{NO-BREAK SPACE}1"]
    find = """async (texts) => {
        const { faultOf } = await import("/console/ui/json.js");
        return texts.map((text) => faultOf(text).at);
    }"""
    found = console.open().evaluate(find, [text.replace("^", "") for text in cases])
    assert found == [text.index("^") for text in cases]


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    "text",
    [
        '{"id":12345678901234567891,"2":1.0,"1":[0.1234567890123456789012,{},[]]}',
        '"42"',
        "042",
        '"a\\r\\nb"',
    ],
)
def test_saving_keeps_digits_and_types(stored: Stored, text: str) -> None:
    stored.run(f"set k {text}")
    page = stored.open("data")
    edit(page, "k")
    save(page)
    assert stored.run("get-safe k") == f"value-version 1 {text}"


def test_a_concurrent_change_is_not_overwritten(stored: Stored) -> None:
    stored.client.set("k", 1)
    page = stored.open("data")
    field = edit(page, "k")
    field.fill("10")
    stored.client.set("k", 3)
    press(page, "Save")
    expect(page.get_by_role("alert")).to_contain_text("Nothing was written")
    expect(page.get_by_text("This key has changed")).to_be_visible()
    assert (field.input_value(), stored.client.get("k")) == ("10", 3)
    press(page, "Load the new value")
    expect(field).to_have_value("3")
    field.fill("11")
    stored.client.set("k", 4)
    save(page, "Overwrite with mine")
    assert stored.client.get("k") == 11
    edit(page, "k").fill("12")
    stored.client.remove("k")
    press(page, "Save")
    expect(page.get_by_role("alert")).to_contain_text("Nothing was written")
    save(page, "Create it again")
    assert stored.client.get("k") == 12


def test_going_back_asks_before_typed_text_is_lost(stored: Stored) -> None:
    stored.client.set("k", 1)
    page = stored.open("data")
    edit(page, "k")
    page.go_back()
    expect(page.get_by_role("dialog")).to_have_count(0)
    edit(page, "k").fill("2")
    page.go_back()
    page.get_by_role("dialog", name="Discard your changes?").get_by_text("Cancel").click()
    save(page)
    assert stored.client.get("k") == 2


def test_a_key_is_added_with_a_ttl_and_removed_after_confirmation(stored: Stored) -> None:
    stored.client.set("taken", 1)
    page = stored.open("data")
    press(page, "New key")
    page.keyboard.type("taken")
    press(page, "Save")
    expect(page.get_by_role("alert")).to_contain_text("exists already")
    page.get_by_label("Key", exact=True).fill("new")
    page.get_by_label("TTL").select_option("after")
    save(page)
    for choice in ("keep", "never"):
        edit(page, "new")
        expect(page.get_by_text("It expires on")).to_be_visible()
        page.get_by_label("TTL").select_option(choice)
        save(page)
    edit(page, "new").fill("1")
    expect(page.get_by_text("It has no TTL now")).to_be_visible()
    for ask in (lambda: page.keyboard.press("Escape"), lambda: press(page, "Remove")):
        ask()
        expect(page.locator("dialog")).to_have_count(2)
        page.keyboard.press("Enter")
        expect(page.locator("dialog")).to_have_count(1)
    assert stored.client.get("new") == {}
    press(page, "Remove")
    save(page, "Remove key")
    assert stored.client.get("new") is None
    edit(page, "taken")
    page.get_by_label("TTL").select_option("after")
    page.get_by_label("Seconds").fill("1")
    save(page)
    expect(keys(page)).to_have_count(0)


def test_an_export_has_only_the_keys_of_the_filter(stored: Stored) -> None:
    stored.run('set e/1 {"n":1}', 'set e/2 {"n":2}')
    page = stored.open("data", "prefix=e/&where=n%3D2")
    with page.expect_download() as download:
        press(page, "Export")
    entries = read_lines(Path(download.value.path()).read_bytes().splitlines(keepends=True))
    assert [op.key for op in entries] == [b"e/2"]


def test_an_export_of_many_keys_can_be_imported(stored: Stored) -> None:
    texts = {f"e/{n:05}": f'{{"value":[{n},"}},"]}}' for n in range(12_000)}
    odd = ["12345678901234567891", "plain text", '"42"', '"a\\nb"', '"<Empty>"', "null", "{bad"]
    texts |= {f"e/odd{place}": text for place, text in enumerate(odd)}
    stored.run("set other 1", *(f"set {key} {text}" for key, text in texts.items()))
    page = stored.open("data", "prefix=e/")
    with page.expect_download() as download:
        press(page, "Export")
    entries = read_lines(Path(download.value.path()).read_bytes().splitlines(keepends=True))
    assert [(op.key.decode(), op.value.decode()) for op in entries] == list(texts.items())


# -- Live ------------------------------------------------------------------------------------------


def test_the_live_view_shows_changes_and_messages_but_not_stored_keys(stored: Stored) -> None:
    stored.client.set("a/old", 0)
    page, single = stored.open("live", "pattern=a/*"), stored.open("live", "pattern=a/old")
    for one in (page, single):
        expect(one.get_by_text("Listening")).to_be_visible()
    check_accessible(page)
    stored.client.set("b", 0)
    stored.client.set("a/older", {"n": 1})
    stored.client.publish("a/old", "hello")
    stored.client.remove("a/old")
    events = ["removeda/old", 'messagea/old"hello"', 'seta/older{"n": 1}']
    for one, wanted in ((page, events), (single, events[:2])):
        expect(one.locator("tbody tr")).to_have_count(len(wanted))
        assert [text[12:] for text in one.locator("tbody tr").all_text_contents()] == wanted
    page.get_by_label("Pattern").fill("a b")
    page.keyboard.press("Enter")
    expect(page.locator(".empty")).to_contain_text("contain spaces")


def test_the_live_view_keeps_only_the_latest_events_and_can_be_paused(stored: Stored) -> None:
    page = stored.open("live")
    expect(page.get_by_text("Listening")).to_be_visible()
    stored.client.set_many({f"a{n}": n for n in range(1_000)})
    expect(page.get_by_text("1,000 events")).to_be_visible()
    press(page, "Pause")
    stored.client.set_many({f"b{n}": n for n in range(300)})
    expect(page.get_by_text("300 since the pause")).to_be_visible()
    expect(page.locator("tbody a").first).to_have_text("a999")
    expect(page.locator("tbody tr")).to_have_count(200)
    press(page, "Resume")
    expect(page.locator("tbody a").first).to_have_text("b299")
    expect(page.locator("tbody tr")).to_have_count(200)
    press(page, "Clear")
    expect(page.get_by_text("Nothing has happened yet")).to_be_visible()


# -- failures and size -----------------------------------------------------------------------------


def test_the_editor_keeps_typed_text_when_the_connection_is_lost(
    stored: Stored, node: Process
) -> None:
    stored.run("set k 1")
    page, live = stored.open("data"), stored.open("live")
    expect(live.get_by_text("Listening")).to_be_visible()
    edit(page, "k").fill("2")
    node.stop()
    try:
        expect(page.get_by_text("The connection to the node is lost")).to_be_visible()
        press(page, "Save")
        expect(page.get_by_role("alert")).to_contain_text("did not respond")
    finally:
        node.start()
    expect(live.get_by_text("Events of that time are missing")).to_be_visible()
    expect(live.get_by_text("Listening")).to_be_visible()
    save(page)
    expect(page.locator("tbody td")).to_have_text(["k", "2", "1 B"])
    expect(live.locator("tbody a")).to_have_text(["k"])


def test_a_dropped_database_is_hidden_until_it_is_created_again(
    stored: Stored, node: Process
) -> None:
    stored.run("set k 1")
    page, live = stored.open("data"), stored.open("live")
    edit(page, "k")
    node.admin(f"drop-db {stored.name}")
    for one in (page, live):
        expect(one.get_by_text("No such database", exact=True)).to_be_visible()
        expect(one.locator("dialog, table")).to_have_count(0)
    check_accessible(page)
    node.create(stored.name)
    expect(live.get_by_text("Listening")).to_be_visible()


def test_the_console_of_a_secondary_creates_databases_and_edits_keys(
    console: Console, tmp_path: Path
) -> None:
    with Nodes(tmp_path, 2) as nodes:
        primary = nodes.form()
        console.node = nodes.processes[1 - primary]
        page = console.open()
        page.get_by_label("Name").fill("shop")
        page.keyboard.press("Enter")
        expect(page.get_by_text("A page needs no token")).to_be_visible()
        page.get_by_role("link", name="Show the data").click()
        press(page, "New key")
        page.keyboard.type("k")
        save(page)
        edit(page, "k").fill("[1]")
        save(page)
        response = nodes.processes[primary].admin(f"use-db shop {PASSWORD}", "get k")
        assert response.endswith("value [1]\n")


def bytes_to_open(console: Console, view: str, shown: str) -> int:
    """Sign in with an empty cache, and count the bytes of HTTP and of WebSocket messages."""
    page, requests, frames = console.context.new_page(), [], []
    page.on("request", lambda request: requests.append(request))
    page.on("websocket", lambda socket: socket.on("framereceived", lambda one: frames.append(one)))
    console.open(view, page)
    expect(page.locator("main").get_by_text(shown).first).to_be_visible()
    sizes = [request.sizes() for request in requests]
    files = sum(size["responseHeadersSize"] + size["responseBodySize"] for size in sizes)
    assert files
    assert frames
    page.close()
    return int(files) + sum(len(frame.encode()) for frame in frames)


@pytest.mark.campaign
def test_opening_a_view_of_a_large_database_transfers_less_than_200_kb(
    console: Console, start: Start
) -> None:
    total = 1_000_000 if CAMPAIGN else 20_000
    console.node = start()
    console.node.create("big")
    # Give the tree one level with many prefixes and one level with many keys.
    for first in range(0, total, 10_000):
        writes = (
            f'set {f"room{n % 999}" if n % 2 else "cards"}/{n} {{"text":"Card {n}","votes":{n}}}'
            for n in range(first, first + 10_000)
        )
        console.node.post(";".join(["use-db big tok", *writes]))
    views = {
        "data?db=big": f"of {total:,} keys",
        "data?db=big&prefix=cards/&order=votes&reverse=1": f"Card {total - 2}",
        "live?db=big": "Listening",
        "connect?db=big": "JavaScript",
        "access?db=big": "May this user do that?",
        "node": "Download a backup",
        "databases": f"{total:,}",
    }
    sizes = {view: bytes_to_open(console, view, shown) for view, shown in views.items()}
    print(sizes)
    assert max(sizes.values()) < 200_000
