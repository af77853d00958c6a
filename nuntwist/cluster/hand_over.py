"""A primary that stops, steps down or cannot write lets another member become primary.

It waits until the most complete member has all entries, so that no acknowledged write is only in
its own log, and asks that one to stand for election. If no other member can be primary, it stays
primary.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

from twisted.internet.defer import Deferred, inlineCallbacks
from twisted.internet.task import LoopingCall, deferLater
from twisted.logger import Logger

from nuntwist.cluster.member import Member, Part

HAND_OVER_SECONDS: Final = 3.0
"""How long a stop waits for another primary."""
FAILOVER_SECONDS: Final = 1.0
"""How long a primary that cannot write waits for another member to have all entries."""
CHECK_SECONDS: Final = 0.01
"""How often the progress is checked."""

_log = Logger()


def find_successor(member: Member) -> tuple[int, int] | None:
    """The member that should be the next primary, and how many entries it lacks.

    :return: None if this node is not primary, or no other member can be.
    """
    leadership = member.leadership
    best = None if leadership is None else leadership.best()
    if leadership is None or best is None or not member.hellos[best].eligible:
        return None
    return best, max(0, member.last.index - leadership.outgoing[best].applied)


@inlineCallbacks
def hand_over(member: Member, for_good: bool = True) -> Generator[Deferred[None], None, None]:
    """Hand over, if this node is primary. New writes of clients wait for the next primary.

    :param for_good: whether the node stops; otherwise it may be primary again.
    :return: fires with None when this node follows the next primary, or after
        ``HAND_OVER_SECONDS``.
    """
    if find_successor(member) is None:
        return
    member.set_in_sync_with(None)
    member.machine.pause()
    until = member.clock.seconds() + HAND_OVER_SECONDS
    has_released = False
    while member.running and member.clock.seconds() < until:
        found = find_successor(member)
        if member.leadership is None and member.election.primary is not None:
            return
        if found is not None and not found[1] and not has_released:
            has_released = True
            # Its log is complete, and it may be the senior node: it would win again.
            member.reluctant = for_good
            member.election.step_down(found[0])
        yield deferLater(member.clock, CHECK_SECONDS)
    if member.leadership is not None:
        found = find_successor(member)
        _log.warn(
            "no other node became primary within {seconds:g} s; the last {missing} operations are"
            " only on this node until it is started again",
            seconds=HAND_OVER_SECONDS,
            missing=member.last.index if found is None else found[1],
        )
        if not for_good:
            # It accepts writes again only in a new epoch.
            member.election.step_down()


class LogFailover(Part):
    """Hands over while the log of a primary refuses writes, because the disk is full or has failed.

    Until its log accepts writes again, the node is reluctant: otherwise it could win again, and
    could not even log the beginning of its epoch.
    """

    def __init__(self, member: Member) -> None:
        self._member = member
        self._since = 0.0
        self._loop = LoopingCall(self._check_log)
        self._loop.clock = member.clock
        member.machine.troubled = self.begin
        member.parts.append(self)

    def begin(self) -> None:
        """The log of this primary has begun to refuse writes."""
        if not self._loop.running:
            self._since = self._member.clock.seconds()
            # In a later reactor turn: this is called while a batch is committed.
            self._loop.start(CHECK_SECONDS, now=False)

    def stop(self) -> None:
        """The node takes part no longer."""
        if self._loop.running:
            self._loop.stop()

    def _check_log(self) -> None:
        member = self._member
        member.reluctant = member.machine.in_trouble
        if not member.reluctant:
            self.stop()
            return
        found = find_successor(member)
        is_late = member.clock.seconds() >= self._since + FAILOVER_SECONDS
        if found is not None and (is_late or not found[1]):
            _log.error(
                "the log refuses writes, so the node at {address} is asked to become primary; the"
                " last {missing} operations are only on this node",
                address=member.address_of(found[0]),
                missing=found[1],
            )
            member.election.step_down(found[0])
