"""Dispatching one call: the order of its checks, and the reporting of its outcome."""

from dataclasses import replace
from typing import Any
from unittest import mock

import pytest
from twisted.internet.defer import Deferred

from nuntwist.core.commit.node_state import NodeRole, NodeState
from nuntwist.core.pipeline.dispatch import Dispatcher
from nuntwist.core.pipeline.registry import Registry
from nuntwist.core.protocol.calls.call import Call, Needs, operation
from nuntwist.core.protocol.classic.commands import command
from nuntwist.core.protocol.classic.encoding import LINES
from nuntwist.core.protocol.framing import TOO_LONG
from nuntwist.core.protocol.jsonrpc.methods import Method
from nuntwist.core.protocol.jsonrpc.parameters import PluginParams
from nuntwist.core.sessions.identity import SessionIdentity
from nuntwist.core.sessions.session import GONE, Session
from nuntwist.errors import NO_DATABASE, NO_PRIMARY, NOT_ADMIN, CommandError, Error
from nuntwist.model.access.policy import Action, Principal
from nuntwist.testing import MemoryNode

DECLARED = MemoryNode().node.core.registry.operations


class One:
    """A dispatcher without a node behind it, and a client that may do everything.

    :ivar ran: the names of the operations that were run.
    """

    def __init__(self) -> None:
        self.node_state = NodeState()
        self.node_state.set_role(NodeRole.PRIMARY)
        self.journal: Any = mock.Mock(index=7)
        self.journal.log.forwarder.refusal = lambda refusal: refusal
        registry = Registry()
        for name in ("write", "get"):
            registry.operations[name] = replace(DECLARED[name], run=self._handler(name))
        self.dispatcher = Dispatcher(
            registry, self.journal, self.node_state, mock.Mock(), mock.Mock(), 100
        )
        self.ran: list[str] = []
        self.response: Any = None
        self.session = Session(
            GONE, LINES, SessionIdentity("somewhere", principal=Principal(admin=True))
        )
        self.session.identity.database = mock.Mock(permissions={}, number=1)

    def _handler(self, name: str) -> Any:
        def handle(client: Session, *arguments: object) -> Any:
            self.ran.append(name)
            if isinstance(self.response, CommandError):
                raise self.response
            return self.response

        return handle

    def ask(self, text: bytes) -> Any:
        """Return the outcome of a command."""
        return self.dispatcher.outcome(self.session, self.dispatcher.parse(self.session, text))


@pytest.fixture
def one() -> One:
    return One()


def test_an_unknown_or_oversized_command_runs_nothing(one: One) -> None:
    assert one.ask(b"nonsense").message == b"unknown command: nonsense"
    assert b"100" in one.ask(TOO_LONG).message
    assert one.ran == []


def test_a_missing_login_is_reported_before_a_missing_primary(one: One) -> None:
    one.node_state.set_role(NodeRole.NO_PRIMARY)
    assert one.ask(b"set k v") is NO_PRIMARY
    one.session.identity.principal, one.session.identity.database = Principal(), None
    assert one.ask(b"set k v") is NO_DATABASE
    assert one.ran == []


@pytest.mark.parametrize("word", ["get", "set", "increment", "remove"])
def test_a_missing_database_is_reported_before_a_forbidden_secure_key(word: str) -> None:
    response = MemoryNode().tcp().ask(f"{word} $$token")
    assert response == "error no-db-selected\nerror error no-db-selected\n \n"


def test_reads_work_while_writes_are_refused_also_inside_rp(one: One) -> None:
    one.node_state.set_role(NodeRole.NO_PRIMARY)
    assert one.ask(b"get k") is one.ask(b"rp 1 get k") is None
    assert one.ask(b"rp 1 set k v") is NO_PRIMARY
    one.session.identity.principal = Principal()
    assert one.ask(b"rp 1 get k") is NOT_ADMIN
    assert one.ran == ["get", "get"]


def test_the_response_to_a_refused_write_also_waits_for_durability(one: One) -> None:
    one.ask(b"get k")
    assert one.session.output.index == 0
    one.response = CommandError(b"it is there already")
    assert one.ask(b"set k v").message == b"it is there already"
    assert one.session.output.index == 7


def test_the_audit_log_records_refused_calls_too(one: One) -> None:
    notifications: list[tuple[str, Error | None]] = []
    one.dispatcher.audit = mock.Mock(
        outcome=lambda client, call, outcome: notifications.append((call.name, outcome))
    )
    one.ask(b"set k v")
    one.node_state.set_role(NodeRole.NO_PRIMARY)
    one.ask(b"set k v")
    assert notifications == [("set", None), ("set", NO_PRIMARY)]


def test_the_outcome_of_an_operation_that_waits_is_its_deferred(one: One) -> None:
    one.response = Deferred()
    assert one.ask(b"get k") is one.response


@pytest.mark.parametrize("waits", [False, True])
@pytest.mark.parametrize("right", [Action.READ, Action.WRITE, Action.REMOVE])
def test_a_declared_right_is_enforced_in_each_dialect(right: Action, waits: bool) -> None:
    ran: list[bytes] = []

    class Subject:
        @operation(Needs.DATABASE, right, waits=waits)
        def touch(self, client: Session, key: bytes) -> None:
            ran.append(key)

    def call(params: PluginParams) -> Call:
        return Call("touch", (params.key.encode(),), "json-touch")

    node, others = MemoryNode(), "rwixa".replace(right.value.decode(), "")
    registry = node.core.registry
    registry.add(Subject())
    registry.commands[b"touch"] = command("touch KEY", "Touches a key.")
    registry.methods["touch"] = Method(PluginParams, call, "key", "", "Touches.", over_http=True)
    rights = f"{right.value.decode()} =open|{others} *"
    node.admin("create-db d tok", "use-db d tok", f"set-permissions all {rights}")
    line, page = node.tcp(), node.page("d")
    line.send("use-db d tok")
    headers = b"Authorization: Bearer tok", b"Content-Type: application/json"
    for key, text, status in (
        ("closed", "permission denied\nerror permission denied\n \n", 403),
        ("$$token", "error To read security keys you must auth as an admin! \n", 403),
        ("open", "ok \n", 200),
    ):
        assert line.ask(f"touch {key}") == text
        assert page.call("touch", key=key).get("code", 200) == status
        assert page.call("command", text=f"touch {key}").get("code", 200) == status
        head, _ = node.request(b"POST", f'{{"key":"{key}"}}', b"/v1/db/d/touch", *headers)
        assert int(head.split()[1]) == status
    assert ran == [b"open"] * 4
