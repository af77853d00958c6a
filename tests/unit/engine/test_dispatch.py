"""What one command leads to: which refusal comes first, and what is told of it."""

from __future__ import annotations

from typing import Any
from unittest import mock

import pytest
from twisted.internet.defer import Deferred

from nuntwist.dialects.classic.encoding import LINES, OK, Reply
from nuntwist.dialects.classic.framing import TOO_LONG
from nuntwist.dialects.classic.parser import Request
from nuntwist.engine.dispatch import Dispatcher
from nuntwist.errors import CommandError
from nuntwist.sessions.session import GONE, Session


class One:
    """A dispatcher without a node behind it, and a client that may do everything.

    :ivar ran: the handlers that were called, by their words.
    """

    def __init__(self) -> None:
        self.journal: Any = mock.Mock(refusal=None, index=7)
        self.dispatcher = Dispatcher(100, self.journal, lambda command: self.journal.refusal)
        self.ran: list[str] = []
        self.answer: Any = OK
        for word in ("auth", "set", "get", "rp", "list-dbs"):
            self.dispatcher.handlers[word] = self._handler(word)
        self.client = Session(GONE, LINES, "somewhere")
        self.client.admin = True
        self.client.database = mock.Mock(concern=None, permissions={}, number=1)

    def _handler(self, word: str) -> Any:
        def handle(client: Session, *arguments: object) -> Any:
            self.ran.append(word)
            if isinstance(self.answer, CommandError):
                raise self.answer
            return self.answer

        return handle

    def ask(self, text: bytes) -> bytes | None:
        """The error that a command leads to; None where it is another answer."""
        outcome = self.dispatcher.carried(self.client, text)
        assert isinstance(outcome, Reply)
        return outcome.error


@pytest.fixture
def one() -> One:
    return One()


def test_what_is_no_command_is_not_looked_at_further(one: One) -> None:
    assert one.ask(b"nonsense") == b"unknown command: nonsense"
    assert b"100" in (one.ask(TOO_LONG) or b"")
    assert one.ran == []


def test_rights_come_before_whether_writes_are_taken(one: One) -> None:
    one.client.admin = False
    one.client.database = None
    one.journal.refusal = b"no primary"
    assert one.ask(b"set k v") == b"error no-db-selected\n"
    one.client.admin = True
    one.client.database = mock.Mock(concern=None, permissions={}, number=1)
    assert one.ask(b"set k v") == b"no primary"
    assert one.ran == []


def test_reads_and_what_is_carried_go_on_where_writes_are_refused(one: One) -> None:
    one.journal.refusal = b"no primary"
    assert one.ask(b"get k") is None
    assert one.ask(b"rp set k v") is None
    assert one.ran == ["get", "rp"]


def test_what_a_write_tells_of_has_to_be_durable_even_if_it_is_refused(one: One) -> None:
    one.ask(b"get k")
    assert one.client.needed == 0
    one.answer = CommandError(b"it is there already")
    assert one.ask(b"set k v") == b"it is there already"
    assert one.client.needed == 7


def test_the_audit_is_told_of_what_was_refused_too(one: One) -> None:
    told: list[Any] = []

    class Audit:
        def outcome(self, client: Session, request: Request, outcome: Any) -> Any:
            told.append((request.command.word, outcome.error))
            return outcome

    audit: Any = Audit()
    one.dispatcher.audit = audit
    one.ask(b"set k v")
    one.journal.refusal = b"no primary"
    one.ask(b"set k v")
    assert told == [("set", None), ("set", b"no primary")]


def test_a_command_that_waits_cannot_be_answered_at_once(one: One) -> None:
    one.answer = Deferred()
    request = one.dispatcher.parse(b"get k")
    assert isinstance(request, Request)
    assert one.dispatcher.outcome(one.client, request) is one.answer
    with pytest.raises(TypeError, match="get is a blocking command"):
        one.dispatcher.reply(one.client, request)
