"""The rules in the guide, the README and the examples allow the intended use and refuse abuse."""

from typing import Any

from nuntwist.testing import PageConnection
from tests.support.documents import ROOT
from tests.support.inputs.board import BOARD_RULES
from tests.support.inputs.recipes import RECIPES
from tests.support.memory_nodes.rules import Site

ANN, BOB = "signed:ann", "signed:bob"


def outcome(page: PageConnection, method: str, **params: Any) -> str:
    """Make a call, and return ``ok`` or the kind of its error."""
    response = page.call(method, **params)
    return str(response["data"]["kind"]) if "code" in response else "ok"


def check_sets(*steps: tuple[PageConnection, str, Any, bool]) -> None:
    """Set keys in order. Each write must be allowed or forbidden, as its step says."""
    for page, key, value, is_allowed in steps:
        expected = "ok" if is_allowed else "forbidden"
        assert outcome(page, "set", key=key, value=value) == expected, (key, value)


def sets(*pairs: tuple[str, Any]) -> list[dict[str, Any]]:
    return [{"op": "set", "key": key, "value": value} for key, value in pairs]


# -- the guide and the README ----------------------------------------------------------------------


def test_the_recipes_protect_notes_posts_votes_and_presence() -> None:
    site = Site(RECIPES)
    ann, bob = site.visitor("ann", session="a"), site.visitor("bob")
    check_sets(
        (ann, "notes/1", "Hello", True),
        (ann, "notes/1", "Bye", False),
        (ann, "posts/1", {"text": "a"}, True),
        (bob, "posts/1", {"text": "b"}, False),
        (ann, "ideas/1", {"text": "a"}, True),
        (bob, f"votes/1/{BOB}", True, True),
        (bob, f"votes/1/{BOB}", True, False),
    )
    assert site.value("ideas/1") == {"text": "a", "votes": 1}
    for tab in ("a", "b"):
        assert outcome(ann, "set", key=f"online/{ANN}/{tab}", value="Ann", ephemeral=True) == "ok"


def test_only_a_moderator_approves_a_task() -> None:
    site = Site(RECIPES)
    ann, mia = site.visitor("ann"), site.visitor("mia", "moderator")
    check_sets(
        (ann, "tasks/1", {"text": "a", "approved": True}, False),
        (ann, "tasks/1", {"text": "a"}, True),
        (ann, "tasks/1", {"text": "a", "approved": True}, False),
        (mia, "tasks/1", {"text": "a", "approved": True}, True),
        (ann, "tasks/1", {"text": "b", "approved": True}, False),
    )


def test_a_cart_has_at_most_twenty_items() -> None:
    ann = Site(RECIPES).visitor("ann")
    items = sets(*((f"carts/{ANN}/{number}", 1) for number in range(21)))
    assert outcome(ann, "transaction", operations=items) == "forbidden"
    assert outcome(ann, "transaction", operations=items[:20]) == "ok"
    check_sets((ann, f"carts/{ANN}/20", 1, False), (ann, f"carts/{ANN}/0", 2, True))


def test_a_room_changes_hands_and_is_emptied() -> None:
    site = Site(RECIPES)
    ann, bob = site.visitor("ann"), site.visitor("bob")
    check_sets(
        (ann, "rooms/r", {"admin": BOB}, False),
        (ann, "rooms/r", {"admin": ANN}, True),
        (bob, f"members/r/{BOB}/code", True, False),
        (bob, "messages/r/1", "hi", False),
        (ann, "invites/r/code", True, True),
        (bob, f"members/r/{BOB}/code", True, True),
        (bob, "messages/r/1", "hi", True),
        (bob, "rooms/r", {"admin": BOB}, False),
        (ann, "rooms/r", {"admin": BOB}, True),
        (ann, "invites/r/other", True, False),
    )
    assert outcome(ann, "remove", pattern="messages/r/*") == "forbidden"
    assert bob.call("remove", pattern="messages/r/*")["removed"] == 1
    assert outcome(bob, "remove", key="rooms/r") == "forbidden"


def test_an_admin_bans_a_user_for_a_time() -> None:
    site = Site(RECIPES)
    ann, bob = site.visitor("ann", "admin"), site.visitor("bob")
    check_sets((bob, f"bans/{ANN}", "Spite", False))
    assert outcome(ann, "set", key=f"bans/{BOB}", value="Spam", ttl_ms=5000) == "ok"
    check_sets((bob, "notes/1", "Spam", False))
    assert outcome(bob, "get", pattern="notes/*") == "forbidden"
    assert outcome(bob, "remove", key=f"bans/{BOB}") == "forbidden"
    site.node.clock.advance(6)
    check_sets((bob, "notes/1", "Sorry", True))


def test_the_board_of_the_readme_allows_a_user_at_most_three_tabs() -> None:
    site = Site(BOARD_RULES)

    def open_tab(name: str, tab: int) -> str:
        page = site.visitor(name, session=f"{name}{tab}")
        return outcome(page, "set", key=f"online/signed:{name}/{tab}", value=name, ephemeral=True)

    assert [open_tab("ann", tab) for tab in range(4)] == ["ok", "ok", "ok", "forbidden"]
    assert open_tab("bob", 0) == "ok"


# -- private boards --------------------------------------------------------------------------------


def board(admin: str, *, closed: bool = False) -> dict[str, Any]:
    return {"title": "Trip", "admin": admin, "closed": closed}


def shared_board() -> tuple[Site, PageConnection, PageConnection]:
    """Ann owns the board ``b``, and Bob is a member."""
    site = Site((ROOT / "examples/boards/rules.toml").read_text())
    ann, bob = site.visitor("ann"), site.visitor("bob")
    check_sets(
        (ann, "boards/b", board(ANN), True),
        (ann, "invites/b/code", True, True),
        (bob, f"members/b/{BOB}/code", "Bob", True),
        (bob, "cards/b/1", {"text": "Tent"}, True),
    )
    return site, ann, bob


def test_a_board_is_handed_only_to_a_member() -> None:
    _, ann, bob = shared_board()
    assert outcome(ann, "set", key="boards/b", value=board(f"{BOB}/code")) == "invalid"
    check_sets(
        (bob, "boards/b", board(BOB), False),
        (ann, "boards/b", board("signed:eve"), False),
        (ann, "boards/b", board(BOB), True),
        (ann, "boards/b", board(ANN), False),
        (ann, "cards/b/2", {"text": "Map"}, False),
        (bob, "invites/b/other", True, True),
    )


def test_a_closed_board_is_emptied_and_stays_closed() -> None:
    site, ann, bob = shared_board()
    eve = site.visitor("eve")
    check_sets(
        (ann, "boards/b", board(ANN, closed=True), True),
        (ann, "boards/b", board(ANN), False),
        (ann, "invites/b/other", True, False),
        (ann, "cards/b/2", {"text": "Map"}, False),
        (bob, "cards/b/2", {"text": "Map"}, False),
        (eve, "members/b/signed:eve/code", "Eve", False),
        (eve, "boards/b", board("signed:eve"), False),
    )
    for part in ("cards", "invites", "members"):
        assert outcome(bob, "remove", pattern=f"{part}/b/*") == "forbidden"
        assert ann.call("remove", pattern=f"{part}/b/*")["removed"] == 1
    assert outcome(ann, "remove", key="boards/b") == "forbidden"
