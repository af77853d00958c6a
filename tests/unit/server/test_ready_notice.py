"""A node announces readiness only when it serves, but systemd waits only for a limited time."""

from twisted.internet.task import Clock
from twisted.logger import Logger, formatEvent

from nuntwist.server.ready_notice import JOIN_SECONDS, ReadyNotice
from nuntwist.server.service_parts import ServicePart


class Starting(ServicePart):
    """A node that has just begun to listen."""

    def __init__(self, why: str | None) -> None:
        self.why, self.clock = why, Clock()
        self.lines: list[str] = []
        self.states: list[bytes] = []
        log = Logger(observer=lambda event: self.lines.append(formatEvent(event)))  # type: ignore[arg-type]  # a function will do
        self.notice = ReadyNotice(lambda: self.why, "HTTP on 127.0.0.1:1", [self], self.clock, log)
        self.notice.startService()

    def announce(self, state: bytes) -> None:
        self.states.append(state)

    def said_ready(self) -> int:
        return sum(line.endswith("is ready: HTTP on 127.0.0.1:1") for line in self.lines)


def test_a_node_alone_is_ready_at_once() -> None:
    node = Starting(None)
    assert (node.said_ready(), len(node.lines), node.states) == (1, 1, [b"READY=1"])
    assert not node.clock.getDelayedCalls()


def test_a_member_is_ready_when_it_has_joined() -> None:
    node = Starting("no primary is known")
    node.clock.advance(JOIN_SECONDS - 2)
    assert (node.said_ready(), node.states) == (0, [])
    assert "joins its replica set" in node.lines[0]
    node.why = None
    node.clock.pump([1, 1, 1])
    assert (node.said_ready(), node.states) == (1, [b"READY=1"])


def test_systemd_is_notified_after_a_timeout_even_if_the_member_has_not_joined() -> None:
    node = Starting("no primary is known")
    node.clock.pump([JOIN_SECONDS] * 3)
    assert node.states == [b"READY=1\nSTATUS=This node has not joined its replica set yet"]
    assert ["no primary is known" in line for line in node.lines] == [False, True]
    assert not node.said_ready()
    node.why = None
    node.clock.advance(1)
    assert (node.said_ready(), node.states[1:]) == (1, [b"STATUS="])


def test_a_node_that_stops_announces_nothing() -> None:
    node = Starting("no primary is known")
    node.notice.stopService()
    node.why = None
    node.clock.advance(JOIN_SECONDS)
    assert (node.said_ready(), node.states) == (0, [])


def test_a_failing_part_does_not_prevent_the_announcement() -> None:
    class Failing(Starting):
        def ready(self) -> None:
            raise OSError

    node = Failing(None)
    assert (node.said_ready(), node.states) == (1, [b"READY=1"])
    assert "a part has failed" in node.lines[0]
