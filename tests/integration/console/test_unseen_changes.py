"""No action of the console overwrites or removes a change that the operator has not seen."""

import json

import pytest

from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import expect
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.console import (
    PHONE,
    Stored,
    check_accessible,
    edit,
    poll,
    press,
    push,
    save,
    value_of,
)
from tests.support.browsers.console import console as console  # a fixture
from tests.support.browsers.console import node as node  # a fixture
from tests.support.browsers.console import stored as stored  # a fixture


def test_a_value_that_is_saved_during_the_confirmation_is_not_removed(stored: Stored) -> None:
    stored.client.set("k", 1)
    page = stored.open("data")
    edit(page, "k")
    press(page, "Remove")
    stored.client.set("k", 2)
    push(page, "Remove key")
    expect(page.get_by_role("alert")).to_contain_text("Nothing was removed")
    assert stored.client.get("k") == 2
    push(page, "Load the new value")
    press(page, "Remove")
    save(page, "Remove key")
    assert stored.client.get("k") is None


def test_each_action_of_the_editor_applies_to_the_opened_version(stored: Stored) -> None:
    stored.client.set("k", "opened")
    page = stored.open("data")
    field = edit(page, "k")
    page.keyboard.press("End")
    corner = field.bounding_box()["y"]
    stored.client.set("k", "theirs")
    expect(page.get_by_role("group", name="The new value")).to_have_text('"theirs"')
    expect(field).to_have_value("opened")
    expect(field).to_have_js_property("selectionStart", 6)
    assert field.bounding_box()["y"] == corner
    push(page, "Remove")
    push(page, "Remove key")
    expect(page.get_by_role("alert")).to_contain_text("Nothing was removed")
    field.fill("an edited copy")
    push(page, "Save")
    expect(page.get_by_role("alert")).to_contain_text("Nothing was written")
    assert stored.client.get("k") == "theirs"


@pytest.mark.sample(1)
@pytest.mark.parametrize("value", ["opened", "theirs"])
def test_a_new_ttl_applies_to_the_opened_version(stored: Stored, value: str) -> None:
    stored.client.set("k", "opened")
    page = stored.open("data")
    edit(page, "k")
    page.get_by_label("TTL").select_option("never")
    stored.client.set("k", value, ttl_ms=3_600_000)
    expect(page.locator("dialog .notice.warn")).to_contain_text("It expires on")
    push(page, "Save")
    expect(page.get_by_role("alert")).to_contain_text("Nothing was written")
    assert stored.client.expires_at("k") is not None
    push(page, "Load the new value")
    save(page)
    assert (stored.client.get("k"), stored.client.expires_at("k")) == (value, None)


def test_a_further_change_behind_the_warning_must_be_acknowledged_too(stored: Stored) -> None:
    page = stored.open("data", "key=k")
    expect(page.get_by_text("There is no such key")).to_be_visible()
    # Hold the warning in its first moment, in which a click cannot be meant for its buttons.
    cdp = page.context.new_cdp_session(page)
    cdp.send("Animation.setPlaybackRate", {"playbackRate": 0})
    for value in ("2", "3"):
        stored.run(f"set k {value}")
        expect(page.get_by_role("group", name="The new value")).to_have_text(value)
    expect(page.get_by_role("button", name="Overwrite")).to_have_css("pointer-events", "none")
    cdp.send("Animation.setPlaybackRate", {"playbackRate": 1})
    push(page, "Overwrite with mine")
    expect(page.get_by_role("alert")).to_contain_text("has changed again")
    assert stored.client.get("k") == 3
    save(page, "Overwrite with mine")
    assert stored.client.get("k") == {}


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_first_change_shown", [True, False])
def test_a_key_that_keeps_changing_is_overwritten_by_the_second_click(
    stored: Stored, is_first_change_shown: bool
) -> None:
    stored.client.set("k", 1)
    page = stored.open("data")
    edit(page, "k").fill("0")
    for value in range(2, 4 if is_first_change_shown else 3):
        stored.client.set("k", value, ttl_ms=3_600_000)
        expect(page.get_by_role("group", name="The new value")).to_have_text(str(value))
    # From now on, the key changes faster than the editor can read it.
    page.route("**/keys?*", lambda _: None)
    stored.client.increment("k")
    push(page, "Overwrite with mine")
    expect(page.get_by_role("alert")).to_contain_text("has changed again")
    stored.client.increment("k")
    save(page, "Overwrite with mine")
    assert stored.client.get("k") == 0
    assert stored.client.expires_at("k") is not None


def test_a_key_that_keeps_changing_is_removed_by_one_further_click(stored: Stored) -> None:
    stored.client.set("k", 1)
    page = stored.open("data")
    edit(page, "k")
    stored.client.increment("k")
    expect(page.get_by_role("group", name="The new value")).to_have_text("2")
    expect(page.get_by_role("button", name="Remove anyway")).to_be_hidden()
    page.route("**/keys?*", lambda _: None)
    push(page, "Remove")
    push(page, "Remove key")
    expect(page.get_by_role("alert")).to_contain_text("Nothing was removed")
    stored.client.increment("k")
    save(page, "Remove anyway")
    assert stored.client.get("k") is None


@pytest.mark.sample(1)
@pytest.mark.parametrize(("is_ephemeral", "choice"), [(False, "after"), (True, "never")])
def test_a_key_that_had_a_lifetime_is_created_again_only_with_a_chosen_ttl(
    stored: Stored, is_ephemeral: bool, choice: str
) -> None:
    if is_ephemeral:
        stored.client.set("k", 1, ephemeral=True)
    else:
        stored.client.set("k", 1, ttl_ms=3_600_000)
    page = stored.open("data")
    edit(page, "k")
    stored.client.remove("k")
    for button in ("Create it again", "Save"):
        push(page, button)
        expect(page.get_by_role("alert")).to_contain_text("Choose a TTL")
    assert stored.client.get("k") is None
    page.get_by_label("TTL").select_option(choice)
    save(page, "Create it again")
    assert stored.client.get("k") == 1
    assert (stored.client.expires_at("k") is None) == (choice == "never")


@pytest.mark.sample(1)
@pytest.mark.parametrize("button", ["Overwrite with mine", "Create it again"])
def test_overwriting_replaces_only_the_value_that_the_warning_shows(
    stored: Stored, button: str
) -> None:
    stored.client.set("k", 1)
    page = stored.open("data")
    edit(page, "k").fill("2")
    if button == "Create it again":
        stored.client.remove("k")
    else:
        theirs = {"text": "x" * 5_000, "last": 12345678901234567891}
        stored.client.set("k", theirs)
        shown = page.get_by_role("group", name="The new value")
        expect(shown).to_have_text(json.dumps(theirs, indent=2))
        check_accessible(page)
    expect(page.get_by_role("button", name=button)).to_be_visible()
    # The editor cannot read the next change, as on a slow network.
    page.route("**/keys?*", lambda _: None)
    stored.client.set("k", "unseen")
    page.set_viewport_size(PHONE)
    press(page, button)
    expect(page.get_by_role("alert")).to_contain_text("Nothing was written")
    expect(page.get_by_role("alert")).to_be_in_viewport(ratio=0.9)
    assert (stored.client.get("k"), value_of(page).input_value()) == ("unseen", "2")


def test_a_selection_is_not_removed_if_one_of_its_keys_has_changed(stored: Stored) -> None:
    stored.client.set_many({"a": 1, "b": 1})
    page = stored.open("data")
    page.get_by_label("Select all keys").check()
    press(page, "Remove 2 selected")
    expect(page.get_by_role("dialog")).to_be_visible()
    stored.client.set("b", 2)
    press(page, "Remove 2 keys")
    expect(page.get_by_role("alert")).to_contain_text("has changed since you ticked it")
    assert stored.client.count("*") == 2


def test_a_selection_is_not_removed_if_a_key_changes_before_the_confirmation_opens(
    stored: Stored,
) -> None:
    stored.client.set_many({"a": {"long": 12345678901234567891}, "b": 1})
    stored.run("set c plain text")
    page = stored.open("data")
    page.get_by_label("Select all keys").check()
    # The requests are held back, as on a slow network.
    release = page.evaluate_handle(
        """() => {
            const { send } = WebSocket.prototype;
            const held = [];
            WebSocket.prototype.send = function (text) { held.push([this, text]); };
            return () => {
                WebSocket.prototype.send = send;
                for (const [socket, text] of held) socket.send(text);
            };
        }"""
    )
    press(page, "Remove 3 selected")
    stored.client.set("b", "unseen")
    release.evaluate("(release) => release()")
    expect(page.get_by_text("b has changed since you ticked it")).to_be_visible()
    assert stored.client.count("*") == 3


@pytest.mark.sample(1)
@pytest.mark.parametrize("value", [1, 2])
def test_a_row_that_changes_after_its_tick_must_be_ticked_again(stored: Stored, value: int) -> None:
    stored.client.set_many({"a": 1, "b": 1})
    page = stored.open("data")
    page.get_by_label("Select b").check()
    stored.client.set("b", value)
    mark = page.get_by_role("row").filter(has_text="Changed")
    expect(mark).to_have_count(1)
    # Neither the ticks of other rows nor a refusal acknowledge the change.
    page.get_by_label("Select all keys").check()
    for attempt in (1, 2):
        push(page, "Remove 2 selected")
        expect(page.get_by_text("b has changed since you ticked it")).to_have_count(attempt)
    check_accessible(page)
    page.get_by_label("Select b").uncheck()
    page.get_by_label("Select b").check()
    expect(mark).to_have_count(0)
    push(page, "Remove 2 selected")
    save(page, "Remove 2 keys")
    assert stored.client.count("*") == 0


@pytest.mark.sample(1)
@pytest.mark.parametrize("width", [1360, PHONE["width"]])
def test_remove_all_never_takes_the_place_of_the_button_for_a_selection(
    stored: Stored, width: int
) -> None:
    stored.client.set_many({"m/a": 1, "m/b": 1})
    page = stored.open("data", "prefix=m/")
    page.set_viewport_size({"width": width, "height": 860})
    page.get_by_label("Select m/a").check()
    button = page.get_by_role("button", name="Remove 1 selected")
    button.scroll_into_view_if_needed()
    aimed = button.bounding_box()
    stored.client.remove("m/a")
    expect(button).to_be_hidden()
    other = page.get_by_role("button", name="Remove all").bounding_box()
    is_beside = other["x"] >= aimed["x"] + aimed["width"]
    is_above = other["y"] + other["height"] <= aimed["y"]
    assert is_beside or is_above


@pytest.mark.sample(1)
@pytest.mark.parametrize("where", ["", "n%3D1"])
def test_remove_all_keeps_the_keys_that_are_written_after_its_count(
    stored: Stored, where: str
) -> None:
    # These names do not fit into one transaction.
    names = [f"m/{number:04}{'x' * 200}" for number in range(1_200)]
    stored.run(*(f'set {name} {{"n":1}}' for name in names))
    page = stored.open("data", f"prefix=m/&where={where}")
    press(page, "Remove all")
    expect(page.get_by_role("dialog")).to_be_visible()
    later = [names[0], names[1_100], "m/new"]
    stored.client.set_many({name: {"n": 1} for name in later})
    press(page, "Remove 1,200 keys")
    expect(page.get_by_text("Removed 1,198 keys. Kept 3 keys")).to_be_visible()
    assert stored.run("keys m/*") == ",".join(["keys ", *later])


def test_rules_that_were_only_opened_do_not_follow_a_change(stored: Stored) -> None:
    stored.admin.set_rules(stored.name, "# first")
    page = stored.open("access")
    area = page.get_by_label("Rules", exact=True)
    area.press("End")
    stored.admin.set_rules(stored.name, "# second")
    expect(page.get_by_text("Somebody has changed the rules")).to_be_visible()
    expect(page.get_by_text("Out of date", exact=True)).to_be_visible()
    expect(area).to_have_js_property("selectionStart", 7)
    area.fill("# an edited copy of the first")
    push(page, "Save rules")
    expect(page.get_by_role("group", name="The newer rules")).to_have_text("# second")


def test_newer_rules_are_shown_before_they_are_replaced(stored: Stored) -> None:
    stored.admin.set_rules(stored.name, "# first")
    page = stored.open("access")
    page.get_by_label("Rules", exact=True).fill("# mine")
    stored.admin.set_rules(stored.name, "# second")
    press(page, "Save rules")
    newer = page.get_by_role("group", name="The newer rules")
    expect(newer).to_have_text("# second")
    check_accessible(page)
    stored.admin.set_rules(stored.name, "# third")
    page.get_by_role("button", name="Replace").press("Enter")
    expect(newer).to_have_text("# third")
    assert stored.admin.get_rules(stored.name) == "# third"
    page.get_by_role("button", name="Replace").press("Enter")
    expect(page.get_by_text("In force", exact=True)).to_be_visible()
    assert stored.admin.get_rules(stored.name) == "# mine"


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("opener", "button"),
    [("Permissions", "Save permissions"), ("New token", "Replace token"), ("Remove ann", "Remove")],
)
@pytest.mark.parametrize(("token", "permissions"), [("new", "r a"), ("old", "r b")])
def test_a_user_that_has_changed_behind_a_dialog_is_left_alone(
    stored: Stored, opener: str, button: str, token: str, permissions: str
) -> None:
    stored.admin.create_user(stored.name, "ann", "old", "r a")
    page = stored.open("access", "tab=users")
    press(page.get_by_role("row").filter(has_text="ann"), opener)
    if token == "new":
        stored.admin.create_user(stored.name, "ann", token)
    else:
        stored.admin.set_permissions(stored.name, "ann", permissions)
    press(page, button)
    expect(page.get_by_text("the user ann has changed meanwhile")).to_be_visible()
    assert stored.client.command("get-permissions ann")[0].endswith(permissions)
    stored.console.node.select(stored.name, f"ann {token}").close()


def test_a_list_does_not_move_another_button_under_the_pointer(stored: Stored) -> None:
    stored.admin.create_user(stored.name, "bob", "secret", "r a")
    page = stored.open("access", "tab=users")
    # The clock stands still, so that the pointer has only just moved.
    page.evaluate("() => { const now = performance.now(); performance.now = () => now; }")
    page.get_by_role("button", name="Remove bob").hover()
    stored.admin.create_user(stored.name, "ann", "secret", "r a")
    poll(page)
    # The test cannot wait for a redraw that must not happen, so it gives the list time for one.
    page.wait_for_timeout(500)
    page.mouse.down()
    page.mouse.up()
    expect(page.get_by_role("dialog")).to_contain_text("Remove the user bob?")
    poll(page)
    expect(page.locator("td").get_by_text("ann", exact=True)).to_be_visible()


def test_a_list_stays_current_under_a_resting_pointer(stored: Stored) -> None:
    stored.admin.create_user(stored.name, "bob", "secret", "r a")
    page = stored.open("access", "tab=users")
    page.get_by_role("button", name="Remove bob").hover()
    page.evaluate(
        "() => { const later = performance.now() + 4000; performance.now = () => later; }"
    )
    stored.admin.create_user(stored.name, "ann", "secret", "r a")
    poll(page)
    expect(page.locator("td").get_by_text("ann", exact=True)).to_be_visible()


@pytest.mark.sample(1)
@pytest.mark.parametrize(("name", "permissions"), [("ann", "everything"), ("all", "r a")])
def test_a_refused_new_user_leaves_nothing_behind(
    stored: Stored, name: str, permissions: str
) -> None:
    page = stored.open("access", "tab=users")
    press(page, "New user")
    page.get_by_label("Name", exact=True).fill(name)
    page.get_by_role("textbox", name="Permissions").fill(permissions)
    press(page, "Create user")
    expect(page.get_by_role("alert")).to_be_visible()
    assert stored.admin.users(stored.name) == []
    assert stored.client.command(f"get-permissions {name}")[0].endswith("<Empty>")
    page.get_by_label("Name", exact=True).fill("bob")
    page.get_by_role("textbox", name="Permissions").fill("r a")
    press(page, "Create user")
    token = page.locator(".token").inner_text()
    stored.console.node.select(stored.name, f"bob {token}").close()
