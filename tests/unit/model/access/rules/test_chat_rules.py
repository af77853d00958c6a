"""The rules and functions of ``examples/chat`` withstand attacks by members and outsiders."""

from typing import Any

import pytest

from nuntwist.app.loading import load_app
from nuntwist.cli.app.types import declarations
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.documents import ROOT
from tests.support.memory_nodes.rules import Site

FOLDER = ROOT / "examples/chat"
ANN, BEN, EVE = "signed:ann", "signed:ben", "signed:eve"
CODE = "c" * 32
HERS, HIS = f"messages/r/{ANN}/1", f"messages/r/{BEN}/1"
HELLO = {"text": "Hello"}
GONE = object()
"""A marker that means "remove this key" in a dictionary of changes."""
PATTERNS = [f"{word}/r/*" for word in ("messages", "members", "moderators", "typing")]
PATTERNS += ["notes/r/updates/*", "notes/r/awareness/*"]
Changes = dict[str, Any]


def outcome(page: PageConnection, method: str, **params: Any) -> str:
    response = page.call(method, **params)
    return str(response["data"]["kind"]) if "code" in response else "ok"


def write(page: PageConnection, changes: Changes) -> str:
    operations = [
        {"op": "remove", "key": key} if value is GONE else {"op": "set", "key": key, "value": value}
        for key, value in changes.items()
    ]
    return outcome(page, "transaction", operations=operations)


def founding(room: str, user: str) -> Changes:
    return {
        f"rooms/{room}": {"name": "Room"},
        f"members/{room}/{user}": True,
        f"moderators/{room}/{user}": True,
    }


def joining(user: str, code: str = CODE) -> Changes:
    return {f"joined/{user}/r": {"code": code, "seen": 0}, f"members/r/{user}": True}


def leaving(user: str) -> Changes:
    return {f"moderators/r/{user}": GONE, f"members/r/{user}": GONE}


class Chat:
    """Ann moderates the room ``r``, Ben is a member, and Eve moderates only her own room ``e``."""

    def __init__(self) -> None:
        app = load_app(FOLDER)
        assert app is not None
        app.database = "d"
        self.site = Site((FOLDER / "rules.toml").read_text(), MemoryNode(plugins=[app]))
        self.ann, self.ben, self.eve = (
            self.site.visitor(name, session=name) for name in ("ann", "ben", "eve")
        )
        for page, changes in (
            (self.ann, founding("r", ANN)),
            (self.ann, {f"invites/r/{CODE}": "Room", HERS: HELLO}),
            (self.ben, joining(BEN)),
            (self.ben, {HIS: HELLO}),
            (self.eve, founding("e", EVE)),
            (self.eve, {f"invites/e/{'e' * 32}": "Room"}),
        ):
            assert write(page, changes) == "ok", changes


@pytest.fixture
def chat() -> Chat:
    return Chat()


def test_an_outsider_reads_nothing(chat: Chat) -> None:
    for pattern in PATTERNS:
        assert outcome(chat.ben, "get", pattern=pattern) == "ok", pattern
    for pattern in (*PATTERNS, "messages/*", "rooms/*", "users/*", "invites/r/*", "joined/*"):
        assert outcome(chat.eve, "get", pattern=pattern) == "forbidden", pattern
    for key in ("rooms/r", HERS, f"members/r/{BEN}", f"joined/{BEN}/r"):
        assert outcome(chat.eve, "get", key=key) == "forbidden", key


def test_the_sidebar_counts_the_messages_of_others_in_the_rooms_of_a_member(chat: Chat) -> None:
    (room,) = chat.ben.call("read_call", name="my_rooms")["value"]
    assert (room["name"], room["preview"], room["unread"]) == ("Room", "Unknown user: Hello", 1)
    assert write(chat.eve, {f"joined/{EVE}/r": {"seen": 0}}) == "ok"
    assert chat.eve.call("read_call", name="my_rooms")["value"] == []


def test_an_outsider_cannot_join_or_change_a_room_without_an_invite(chat: Chat) -> None:
    for changes in (
        {f"members/r/{EVE}": True},
        joining(EVE, "guess"),
        joining(EVE, "e" * 32),
        {f"invites/r/{'x' * 32}": "Room", **joining(EVE, "x" * 32)},
        founding("r", EVE),
        {f"members/r/{EVE}": True, f"moderators/r/{EVE}": True},
        {**joining(EVE), f"moderators/r/{EVE}": True},
        {f"messages/r/{EVE}/1": HELLO},
        {"notes/r/updates/1": "AAA="},
        {"notes/r/updates/1": GONE},
        {f"users/{ANN}": {"name": "Eve"}},
        {HERS: GONE},
        leaving(BEN),
        # A user cannot join a room before it is created, or add another user to a room.
        {f"members/later/{EVE}": True},
        {f"members/later/{EVE}": True, f"moderators/later/{EVE}": True},
        {"rooms/later": {"name": "Room"}},
        {f"members/e/{ANN}": True},
        {f"moderators/e/{ANN}": True},
        {f"joined/{ANN}/e": {"seen": 0}},
    ):
        assert write(chat.eve, changes) == "forbidden", changes
    assert (
        outcome(chat.eve, "set", key=f"typing/r/{EVE}", value=True, ephemeral=True) == "forbidden"
    )
    assert write(chat.eve, joining(EVE)) == "ok"


def test_a_member_changes_only_its_own_keys(chat: Chat) -> None:
    for changes in (
        {f"messages/r/{ANN}/2": HELLO},
        {HERS: {"text": "Forged", "edited": True}},
        {HERS: GONE},
        {HIS: {"text": "Changed without a mark"}},
        {f"moderators/r/{BEN}": True},
        {f"moderators/r/{ANN}": GONE},
        leaving(ANN),
        {f"members/r/{EVE}": True},
        {f"invites/r/{'x' * 32}": "Room"},
        {f"invites/r/{CODE}": GONE},
        {"rooms/r": {"name": "Mine"}},
    ):
        assert write(chat.ben, changes) == "forbidden", changes
    assert outcome(chat.ben, "get", pattern="invites/r/*") == "forbidden"
    assert outcome(chat.ben, "remove", pattern="messages/r/*") == "forbidden"
    assert (
        outcome(chat.ben, "set", key=f"typing/r/{ANN}", value=True, ephemeral=True) == "forbidden"
    )
    value: Any
    for value in ("Hello", {}, {"text": {}}, {"text": "x" * 2001}, {**HELLO, "html": "<b>"}):
        assert write(chat.ben, {f"messages/r/{BEN}/2": value}) == "invalid", value
    at = chat.site.value(HIS)["at"]
    assert write(chat.ben, {HIS: {"text": "Hi", "edited": True, "at": 9e15}}) == "ok"
    assert chat.site.value(HIS)["at"] == at


def test_a_caret_cannot_inject_styles_into_the_pages_of_other_members(chat: Chat) -> None:
    def announce(page: PageConnection, **user: str) -> str:
        value = {"clock": 1, "state": {"user": user}}
        return outcome(page, "set", key="notes/r/awareness/1", value=value, ephemeral=True)

    assert announce(chat.eve, color="#3b5bdb") == "forbidden"
    assert announce(chat.ben, color="#3b5bdb; position: fixed") == "invalid"
    assert announce(chat.ben, colorLight="red; position: fixed") == "invalid"
    assert announce(chat.ben, color="#3b5bdb") == "ok"
    assert announce(chat.ann, color="#3b5bdb") == "forbidden"


def test_a_caret_must_be_a_valid_position_in_the_text(chat: Chat) -> None:
    def announce(head: Any) -> str:
        value: Changes = {"clock": 1, "state": {"cursor": {"anchor": end, "head": head}}}
        return outcome(chat.ben, "set", key="notes/r/awareness/1", value=value, ephemeral=True)

    end: Changes = {"type": None, "tname": "text", "item": None, "assoc": 0}
    assert announce({**end, "item": {"client": 7, "clock": 0}}) == "ok"
    change: Changes
    for change in ({"tname": None}, {"item": {}}, {"item": {"client": 7, "clock": -1}}):
        assert announce(end | change) == "invalid", change
    assert announce({}) == "invalid"


def test_a_moderator_ends_the_typing_of_a_removed_member(chat: Chat) -> None:
    key = f"typing/r/{BEN}"
    assert outcome(chat.ben, "set", key=key, value=True, ephemeral=True) == "ok"
    assert write(chat.eve, {key: GONE}) == "forbidden"
    assert write(chat.ann, {key: GONE, **leaving(BEN)}) == "ok"


def test_a_moderator_removes_messages_but_forges_none(chat: Chat) -> None:
    assert write(chat.ann, {HIS: {"text": "Forged", "edited": True}}) == "forbidden"
    assert write(chat.ann, {"invites/r/short": "Room"}) == "forbidden"
    assert write(chat.ann, {"rooms/r": GONE}) == "forbidden"
    assert write(chat.ann, {HIS: GONE}) == "ok"


def test_a_removed_member_can_only_remove_its_messages(chat: Chat) -> None:
    assert write(chat.ann, {f"moderators/r/{BEN}": True}) == "ok"
    assert write(chat.ann, {f"members/r/{BEN}": GONE}) == "forbidden"
    assert write(chat.ann, {**leaving(BEN), f"invites/r/{CODE}": GONE}) == "ok"
    for pattern in PATTERNS:
        assert outcome(chat.ben, "get", pattern=pattern) == "forbidden", pattern
    for changes in (joining(BEN), {HIS: {"text": "Spite", "edited": True}}):
        assert write(chat.ben, changes) == "forbidden", changes
    assert chat.ben.call("remove", pattern=f"messages/r/{BEN}/*")["removed"] == 1


def test_a_room_keeps_a_moderator_and_is_never_taken_over(chat: Chat) -> None:
    assert write(chat.ann, leaving(ANN)) == "forbidden"
    assert write(chat.ann, {f"moderators/r/{BEN}": True, **leaving(ANN)}) == "ok"
    assert write(chat.ben, leaving(BEN)) == "ok"
    for changes in (joining(EVE), founding("r", EVE)):
        assert write(chat.eve, changes) == "forbidden", changes


# -- the functions ---------------------------------------------------------------------------------


def call(page: PageConnection, name: str, **args: Any) -> str:
    return outcome(page, "call", name=name, args=args)


def count(chat: Chat, pattern: str) -> int:
    return len(chat.site.back_end.call("get", pattern=pattern)["entries"])


def run_jobs(chat: Chat) -> None:
    for _ in range(5):
        chat.site.node.clock.advance(1)
        chat.site.node.run_threads()
    assert count(chat, "deletions/*") == 0


def test_the_generated_types_match_the_rules_and_functions() -> None:
    expected = declarations((FOLDER / "rules.toml").read_text(), load_app(FOLDER))
    assert (FOLDER / "schema.d.ts").read_text() == expected, "run nun-db types examples/chat"


def test_a_successor_is_appointed_only_when_the_last_moderator_leaves(chat: Chat) -> None:
    assert write(chat.eve, joining(EVE)) == "ok"
    assert write(chat.ann, {f"moderators/r/{EVE}": True}) == "ok"
    assert call(chat.ann, "leave_room", room="r") == "ok"
    assert chat.site.value(f"moderators/r/{BEN}") is None
    assert call(chat.eve, "leave_room", room="r") == "ok"
    assert chat.site.value(f"moderators/r/{BEN}") is True
    assert call(chat.ben, "leave_room", room="r") == "ok"
    assert count(chat, "members/r/*") == count(chat, "moderators/r/*") == 0
    assert count(chat, "messages/r/*") == 2


def test_an_account_with_the_most_rooms_and_many_messages_is_deleted(chat: Chat) -> None:
    for room in map(str, range(99)):
        chat.site.set(founding(room, BEN))
        chat.site.set({f"joined/{BEN}/{room}": {"seen": 0}, f"members/{room}/{EVE}": True})
    chat.site.set({f"messages/r/{BEN}/{number}": HELLO for number in range(1100)})
    chat.site.set({f"users/{BEN}": {"name": "Ben"}})
    assert call(chat.ben, "delete_account") == "ok"
    run_jobs(chat)
    remaining = str(chat.site.back_end.call("get", pattern="*", limit=1000))
    assert BEN not in remaining
    assert HERS in remaining
    assert chat.site.value(f"moderators/98/{EVE}") is True
    assert write(chat.ben, joining(BEN)) == "ok"


def test_a_user_whose_deletion_is_pending_cannot_join_or_create_rooms(chat: Chat) -> None:
    key = f"deletions/{EVE}"
    chat.site.set({key: ["r"]})
    for changes in (joining(EVE), founding("new", EVE), {key: GONE}):
        assert write(chat.eve, changes) == "forbidden", changes
    assert write(chat.eve, {f"joined/{EVE}/other": {"seen": 0}}) == "ok"
    assert call(chat.eve, "delete_account") == "ok"
    assert chat.site.value(key) == ["r"]


def test_the_functions_remove_nothing_of_other_users(chat: Chat) -> None:
    assert call(chat.eve, "delete_account", user=ANN) != "ok"
    assert call(chat.eve, "remove_messages", user=ANN) != "ok"
    assert call(chat.eve, "leave_room", room=f"r/{ANN}") != "ok"
    assert write(chat.eve, {f"deletions/{ANN}": ["r"]}) == "forbidden"
    assert write(chat.eve, {f"joined/{EVE}/*": {"seen": 0}}) != "ok"
    assert write(chat.eve, {f"joined/{EVE}/r": {"seen": 0}}) == "ok"
    assert call(chat.eve, "delete_account") == "ok"
    run_jobs(chat)
    assert count(chat, "messages/r/*") == count(chat, "members/r/*") == 2
    assert count(chat, "moderators/r/*") == 1
