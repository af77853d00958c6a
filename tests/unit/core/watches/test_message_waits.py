"""Which log entries a published message waits for, on a node whose flush takes a while."""

import random

import pytest

from nuntwist.testing import MemoryNode, PageConnection
from tests.support.cases import seeds
from tests.support.memory_nodes.faulty import LateOplog
from tests.support.memory_nodes.rules import Site

RULES = """
[auth]
banned = "exists bans/{me}/*"

[keys."rooms/{room}/{id}"]
list = ["exists guests/{me}", "role staff"]
write = "role staff"
publish = ["exists members/{me}", "exists teams/{me}/*", 'type of types/{room} is "open"']
"""
KEY = "rooms/1/cursor"


class Room(Site):
    """A sender who may publish, and a receiver who watches the room."""

    def __init__(self) -> None:
        self.oplog = LateOplog()
        super().__init__(RULES, MemoryNode(self.oplog))
        self.set({"members/signed:ann": 1})
        self.sender = self.visitor("ann", "staff")
        self.receiver = self.visitor("bob", "staff")
        self.receiver.call("watch", patterns=["rooms/1/*"])

    def heard(self, page: PageConnection | None = None) -> list:
        """Return the values of the messages that a page has received since the last call."""
        self.node.settle()
        page = page or self.receiver
        page.messages()
        notifications, page.notifications = page.notifications, []
        return [one["params"]["value"] for one in notifications if one["method"] == "message"]


@pytest.mark.parametrize("written", ["elsewhere", "rooms/1/card", KEY, "members/signed:eve"])
def test_a_message_does_not_wait_for_the_writes_of_others(written: str) -> None:
    room = Room()
    room.sender.call("watch", patterns=["rooms/1/*"])
    room.oplog.hold()
    for number in range(3):
        room.back_end.call("set", key=written, value=number)
        room.back_end.call("remove", key="bans/signed:eve/spam")
        room.node.clock.advance(1)
        room.sender.call("publish", key=KEY, value=number)
        assert room.heard() == [number]
    room.oplog.flush()
    assert room.heard() == []


def test_a_message_reveals_none_of_the_changes_that_it_overtakes() -> None:
    room = Room()
    room.oplog.hold()
    room.back_end.call("set", key="rooms/1/card", value="new")
    assert room.sender.call("publish", key=KEY, value=1) == {}
    assert [message["method"] for message in room.receiver.messages()] == ["message"]
    room.oplog.flush()
    room.node.settle()
    assert [change["value"] for change in room.receiver.changes()] == ["new"]


def test_a_message_follows_the_earlier_write_of_its_sender() -> None:
    room = Room()
    room.oplog.hold()
    room.sender.call("set", key="rooms/2/card", value=1)
    written = room.oplog.last.index - room.oplog.durable
    room.back_end.call("set", key="rooms/1/card", value=2)
    room.sender.call("publish", key=KEY, value="first")
    assert room.heard() == []
    room.oplog.flush(written)
    room.sender.call("publish", key=KEY, value="second")
    assert room.heard() == ["first", "second"]


@pytest.mark.parametrize(
    ("before", "change"),
    [
        ({}, ("set", "members/signed:cat", 1)),
        ({}, ("set", "teams/signed:cat/blue", 1)),
        ({"types/1": {"type": "closed"}}, ("set", "types/1", {"type": "open"})),
        ({"members/signed:cat": 1, "bans/signed:cat/spam": 1}, ("remove", "bans/signed:cat/spam")),
    ],
)
def test_a_message_waits_for_the_key_that_gives_the_right_to_send_it(before, change) -> None:
    room = Room()
    room.set(before)
    sender = room.visitor("cat")
    room.oplog.hold()
    room.back_end.call(change[0], **dict(zip(("key", "value"), change[1:], strict=False)))
    room.back_end.call("set", key="rooms/1/card", value=1)
    assert sender.call("publish", key=KEY, value=1) is None
    assert room.heard() == []
    room.oplog.flush(1)
    assert room.heard() == [1]


@pytest.mark.parametrize(
    "command", ["set-permissions cat rw rooms/*", "create-user cat new", "set-token keep new"]
)
def test_a_message_waits_for_a_change_of_credentials_or_permissions(command: str) -> None:
    oplog = LateOplog()
    node = MemoryNode(oplog)
    admin = node.admin("create-db d t", "use-db d t", "create-user cat old")
    admin.ask("set-permissions cat rw *")
    receiver = node.page("d", "nun-pwd", user="nun")
    receiver.call("watch", patterns=["rooms/1/*"])
    sender = node.page("d", "old", user="cat")
    oplog.hold()
    admin.ask(command)
    assert oplog.durable < oplog.last.index
    sender.call("publish", key=KEY, value=1)
    assert receiver.messages() == []
    oplog.flush()
    assert [message["method"] for message in receiver.messages()] == ["message"]


def test_a_message_waits_for_the_key_that_gives_the_right_to_receive_it() -> None:
    room = Room()
    guest = room.visitor("cat")
    room.oplog.hold()
    room.back_end.call("set", key="guests/signed:cat", value=1)
    guest.call("watch", patterns=["rooms/1/*"])
    room.sender.call("publish", key=KEY, value=1)
    assert (room.heard(), room.heard(guest)) == ([1], [])
    room.oplog.flush()
    assert room.heard(guest) == [1]


def test_a_refusal_does_not_reveal_a_write_that_may_be_lost() -> None:
    room = Room()
    room.oplog.hold()
    room.back_end.call("remove", key="members/signed:ann")
    assert room.sender.call("publish", key=KEY, value=1) is None
    room.oplog.flush()
    assert [message["error"]["data"]["kind"] for message in room.sender.messages()] == ["forbidden"]


@pytest.mark.parametrize("seed", seeds(20))
def test_the_messages_of_each_sender_arrive_once_and_in_order(seed: int) -> None:
    rng = random.Random(seed)
    room = Room()
    room.set({"types/1": {"type": "open"}})
    pages = [room.visitor(f"user{number}", "staff", session=f"s{number}") for number in range(3)]
    for page in pages:
        page.call("watch", patterns=["rooms/1/*"])
    room.oplog.hold()
    sent = [0, 0, 0]
    for _ in range(200):
        number = rng.randrange(3)
        action = rng.choice(["publish", "publish", "set", "get", "flush", "right"])
        if action == "publish":
            pages[number].call("publish", key=KEY, value=[number, sent[number]])
            sent[number] += 1
        elif action == "set":
            pages[number].call("set", key=f"rooms/1/{number}", value=1)
        elif action == "get":
            pages[number].call("get", key="rooms/1/0")
        elif action == "right":
            room.back_end.call("set", key="types/1", value={"type": "open"})
        else:
            room.oplog.flush(rng.randint(0, room.oplog.last.index - room.oplog.durable))
        room.node.clock.advance(0.05)
    room.oplog.flush()
    for receiver, page in enumerate(pages):
        heard = room.heard(page)
        for sender in {0, 1, 2} - {receiver}:
            assert [count for who, count in heard if who == sender] == list(range(sent[sender]))
