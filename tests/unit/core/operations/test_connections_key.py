"""``$connections`` counts the clients of a database, and its notifications are coalesced."""

from nuntwist.core.sessions.lifecycle import COUNT_SECONDS, MANY_WATCHERS
from nuntwist.testing import MemoryNode


def test_many_simultaneous_connections_cause_one_notification() -> None:
    node = MemoryNode()
    node.admin("create-db d t").close()
    watchers = [node.tcp() for _ in range(MANY_WATCHERS + 1)]
    for client in watchers:
        client.ask("use-db d t\nwatch $connections")
    node.clock.advance(COUNT_SECONDS)
    for client in watchers:
        client.received()
    crowd = [node.tcp() for _ in range(50)]
    for client in crowd:
        client.ask("use-db d t")
    assert watchers[0].received() == ""
    node.clock.advance(COUNT_SECONDS)
    node.settle()
    count = len(watchers) + len(crowd)
    notifications = watchers[0].received().splitlines()
    assert notifications[0] == f"changed $connections {count}"
    assert len(notifications) == 2
    assert crowd[0].ask("get $connections") == f"value {count}\nok \n"
    # With few watchers, each change is sent at once.
    for client in watchers[2:]:
        client.close()
    node.clock.advance(COUNT_SECONDS)
    watchers[0].received()
    crowd[0].close()
    assert watchers[0].received().startswith("changed $connections ")
