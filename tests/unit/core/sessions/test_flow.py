"""The invariants of a session's input and output, without a node."""

from itertools import permutations
from unittest import mock

from twisted.logger import capturedLogs, formatEvent

from nuntwist.base.limits import Limits
from nuntwist.base.metrics import Counters
from nuntwist.core.protocol.classic.encoding import LINES
from nuntwist.core.sessions.delivery import Delivery
from nuntwist.core.sessions.identity import SessionIdentity
from nuntwist.core.sessions.input import Input, Reason
from nuntwist.core.sessions.session import Session


def connected() -> tuple[Session, bytearray]:
    sent = bytearray()
    return Session(mock.Mock(write=sent.extend), LINES, SessionIdentity("somewhere")), sent


def test_removing_a_reason_leaves_the_others_in_force() -> None:
    for removed, left in permutations(Reason, 2):
        reader = mock.Mock()
        blocked = Input(reader)
        blocked.block(removed)
        blocked.block(left)
        blocked.unblock(removed)
        blocked.resume_reading()
        assert blocked.may_run == (left in (Reason.HELD_OUTPUT, Reason.RATE, Reason.MEMORY))
        is_paused = left in (Reason.TRANSPORT_FULL, Reason.HELD_OUTPUT, Reason.RATE, Reason.MEMORY)
        assert reader.resume_reading.called != is_paused


def test_output_keeps_its_order_with_all_parts_of_the_queue_in_use() -> None:
    delivery = Delivery(Limits(), Counters(), mock.Mock())
    session, sent = connected()
    delivery.send(session, b"ready ", at_once=False)
    delivery.park(session, b"parked", calls=1, index=1)
    delivery.add_event([session], b"held ", index=1)
    delivery.send_batch(visible=0, last=1)
    delivery.add_event([session], b"current ", index=0)
    delivery.pump()
    assert sent == b"ready "
    delivery.release(visible=1)
    assert sent == b"ready held "
    delivery.unpark(session)
    delivery.send_batch(visible=1, last=1)
    assert sent == b"ready held current parked"
    assert session.output.direct
    assert session.output.unsent == 0


def test_the_log_does_not_blame_a_client_for_held_output() -> None:
    limits = Limits()
    delivery = Delivery(limits, Counters(), mock.Mock())
    session, _ = connected()
    with capturedLogs() as events:
        delivery.add_event([session], bytes(limits.output_limit + 1), index=1)
        delivery.send_batch(visible=0, last=1)
    assert formatEvent(events[0]).endswith("they wait for a flush of the log, or for a majority")


def test_sessions_in_the_same_batch_each_wait_for_their_own_log_index() -> None:
    delivery = Delivery(Limits(), Counters(), mock.Mock())
    early, sent_early = connected()
    late, sent_late = connected()
    late.output.depend_on(2)
    delivery.add_event([early, late], b"event", index=1)
    delivery.send_batch(visible=0, last=2)
    delivery.release(visible=1)
    assert sent_early == b"event"
    assert sent_late == b""


def test_nothing_follows_output_that_was_dropped() -> None:
    delivery = Delivery(Limits(output_limit=10), Counters(), mock.Mock())
    session, sent = connected()
    delivery.add_event([session], b"more than the limit", index=1)
    delivery.send_batch(visible=0, last=1)
    delivery.add_event([session], b"short", index=1)
    delivery.send_batch(visible=1, last=1)
    delivery.release(visible=1)
    assert sent == b""


def test_held_responses_to_pipelined_writes_are_stored_once() -> None:
    delivery = Delivery(Limits(), Counters(), mock.Mock())
    session, _ = connected()
    session.output.depend_on(1)
    for _number in range(100):
        delivery.add_responses(session, "response", b"ok \n", calls=1, cost=0)
    delivery.send_batch(visible=0, last=1)
    (batch,) = session.output.held_batches()
    assert [(part.kind, part.calls) for part in batch.parts] == [("response", 100)]
    assert batch.parts[0].data is batch.data
