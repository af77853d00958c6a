"""Closing a connection: when it ends, and what is sent before that."""

import pytest

from nuntwist.core.protocol.classic.encoding import LINES
from nuntwist.core.sessions.identity import SessionIdentity
from nuntwist.core.sessions.input import Reason
from nuntwist.core.sessions.lifecycle import SessionManager
from nuntwist.core.sessions.session import GONE, SIGNED_OUT, Session
from nuntwist.testing import MemoryNode


class Connection:
    """A fake connection that records the calls that it receives."""

    def __init__(self) -> None:
        self.notifications: list[str] = []

    def write(self, data: bytes) -> None:
        self.notifications.append(data.decode())

    def pause_reading(self) -> None:
        self.notifications.append("pause")

    def release_input(self) -> None:
        pass

    def resume_reading(self) -> None:
        self.notifications.append("resume")

    def end(self) -> None:
        self.notifications.append("end")

    def abort(self, reason: str) -> None:
        self.notifications.append(f"abort: {reason}")


class One:
    """A node with one session on a fake connection."""

    def __init__(self) -> None:
        self.node = MemoryNode()
        self.node.admin("create-db d t", "use-db d t", "set k v").close()
        self.pipeline = self.node.core.pipeline
        self.connections: SessionManager = self.pipeline.session_manager
        self.connection = Connection()
        self.session = Session(self.connection, LINES, SessionIdentity("somewhere"))
        self.connections.connect(self.session)

    def send(self, *lines: bytes) -> None:
        self.pipeline.receive(self.session, (list(lines), False))

    @property
    def connected(self) -> int:
        return self.node.core.counters.connections


@pytest.fixture
def one() -> One:
    return One()


def test_pending_commands_get_their_responses_before_the_close(one: One) -> None:
    one.send(b"use-db d t", b"get k")
    one.connections.finish(one.session)
    one.node.settle()
    text, _, after = "".join(one.connection.notifications).partition("end")
    assert text == "ok \nvalue v\nok \n"
    one.send(b"get k")
    one.node.settle()
    assert "value" not in after + one.connection.notifications[-1]


def test_a_blocked_call_delays_the_close(one: One) -> None:
    one.session.input.block(Reason.CALL)
    one.send(b"ping")
    one.connections.finish(one.session)
    one.node.settle()
    assert "end" not in one.connection.notifications
    one.session.input.unblock(Reason.CALL)
    one.pipeline._resume(one.session)
    one.node.settle()
    assert one.connection.notifications[-2:] == ["pong\nok \n", "end"]


def test_queued_commands_of_a_paused_connection_delay_the_close(one: One) -> None:
    one.connections.set_paused(one.session, True)
    one.send(b"ping")
    one.connections.finish(one.session)
    one.node.settle()
    assert "end" not in one.connection.notifications
    one.connections.set_paused(one.session, False)
    one.node.settle()
    assert one.connection.notifications[-2:] == ["pong\nok \n", "end"]


def test_the_first_close_reason_is_kept(one: One) -> None:
    one.connections.finish(one.session, b"first")
    one.connections.finish(one.session, b"second")
    one.connections.finish(one.session)
    assert one.session.status.close_reason == b"first"


def test_a_revoked_session_loses_its_watches_and_queued_commands(one: One) -> None:
    one.send(b"use-db d t", b"watch k")
    one.node.settle()
    one.session.input.block(Reason.CALL)
    one.send(b"get k")
    one.connections.revoke(one.session)
    assert one.session.watches.watching == {}
    assert not one.session.input.backlog
    one.session.input.unblock(Reason.CALL)
    one.pipeline._resume(one.session)
    one.node.settle()
    assert one.session.identity.database is None
    assert one.session.status.close_reason == SIGNED_OUT
    assert one.connection.notifications[-1] == "end"
    assert "value" not in "".join(one.connection.notifications)


def test_a_revoked_client_that_is_not_reading_is_aborted_at_once(one: One) -> None:
    one.connections.set_paused(one.session, True)
    one.connections.revoke(one.session)
    assert one.connection.notifications == ["pause", "abort: signed out"]


def test_a_revoked_client_that_stops_reading_during_the_close_is_aborted(one: One) -> None:
    one.connections.revoke(one.session)
    one.connections.set_paused(one.session, True)
    assert one.connection.notifications[-1] == "abort: signed out"


def test_disconnect_releases_everything_and_is_idempotent(one: One) -> None:
    one.send(b"use-db d t", b"watch k")
    one.node.settle()
    database = one.node.core.catalogue.by_name[b"d"]
    assert (one.connected, len(database.sessions)) == (1, 1)
    for _ in range(2):
        one.connections.disconnect(one.session)
        assert (one.connected, len(database.sessions)) == (0, 0)
    assert database.watchers == {}
    assert one.session.connection is GONE
