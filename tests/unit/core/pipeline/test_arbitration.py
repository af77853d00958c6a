"""Each open conflict is sent to every arbiter of a node, up to a flow-control limit."""

from collections.abc import Callable

import pytest

from nuntwist.base.limits import Limits
from nuntwist.core.pipeline.arbitration import AT_ONCE
from nuntwist.testing import FrameConnection, LineConnection, MemoryNode

UNRESOLVED = "error $$conflitct unresolved"
NO_ARBITER = "error An conflitct happend and there is no arbiter client not connected \n"


class Case:
    """A node with a database of the strategy ``arbiter``, and a client that writes into it."""

    def __init__(self, limits: Limits | None = None) -> None:
        self.node = MemoryNode(limits=limits)
        self.admin("create-user ana secret")
        self.writer: LineConnection = self.node.tcp()
        self.writer.ask("use-db d t")

    def admin(self, *commands: str) -> None:
        self.node.admin("create-db d t arbiter", "use-db d t", *commands).close()

    def arbiter(self, user: str = "t") -> FrameConnection:
        client = self.node.ws()
        assert client.ask(f"use-db d {user}; arbiter")[-1] == "ok \n"
        return client

    def conflicts(self, *keys: str, value: str = "mine") -> None:
        for key in keys:
            response = self.writer.ask(f"set-safe {key} -5 {value}")
            assert response.startswith(UNRESOLVED), response


@pytest.fixture
def case() -> Case:
    return Case()


def keys_of(messages: list[str]) -> list[str]:
    return [text.split(" ")[4] for text in messages if text.startswith("resolve ")]


def decide(client: FrameConnection, message: str) -> list[str]:
    _, number, database, version, key, *_ = message.split(" ")
    return client.ask(f"resolve {number} {database} {key} {version} decided")


def test_each_conflict_goes_to_every_arbiter_and_the_first_resolution_wins(case: Case) -> None:
    first, second = case.arbiter(), case.arbiter()
    case.conflicts("a", "b", "a")
    messages = first.received()
    assert keys_of(messages) == ["a", "b", "a"]
    assert second.received() == messages
    assert decide(second, messages[0]) == ["ok \n"]
    number = messages[0].split(" ")[1]
    assert decide(first, messages[0]) == [f"error no such conflict: $conflicts_a_{number} \n"]


def test_a_new_arbiter_receives_the_open_conflicts(case: Case) -> None:
    case.arbiter().close()
    assert case.writer.ask("set-safe a -5 mine") == NO_ARBITER
    first = case.arbiter()
    case.conflicts("a", "b", "a")
    first.close()
    # A key that already has an open conflict accepts further conflicts, even without an arbiter.
    case.conflicts("a")
    later = case.node.ws()
    responses = later.ask("use-db d t; arbiter")
    assert (responses[0], responses[-1]) == ("ok \n", "ok \n")
    assert keys_of(responses) == ["a", "a", "a", "b"]
    # Repeating ``arbiter`` sends the open conflicts again.
    assert later.ask("arbiter") == responses[1:]


def test_conflicts_survive_a_restart(case: Case) -> None:
    case.arbiter()
    case.conflicts("a", "b", "a")
    again = MemoryNode(case.node.oplog, case.node.storage)
    assert keys_of(again.ws().ask("use-db d t; arbiter")) == ["a", "a", "b"]


def test_an_arbiter_is_sent_only_what_it_may_decide(case: Case) -> None:
    case.admin("set-permissions ana a a*")
    ana, token = case.arbiter("ana secret"), case.arbiter()
    case.conflicts("apple", "bean")
    assert (keys_of(ana.received()), keys_of(token.received())) == (["apple"], ["apple", "bean"])
    case.admin("set-permissions ana a *")
    assert keys_of(ana.received()) == ["bean"]
    case.admin("set-permissions ana a b*")
    case.conflicts("avocado", "banana")
    assert keys_of(ana.received()) == ["banana"]
    # An admin may resolve every conflict.
    responses = ana.ask("auth nun nun-pwd") + ana.received()
    assert "ok \n" in responses
    assert keys_of(responses) == ["avocado"]


def leave(case: Case, client: FrameConnection) -> None:
    client.close()


def select_another_database(case: Case, client: FrameConnection) -> None:
    assert client.ask("use-db $admin nun-pwd") == ["ok \n"]


def lose_the_right(case: Case, client: FrameConnection) -> None:
    case.admin("set-permissions ana rw *")


def be_signed_out(case: Case, client: FrameConnection) -> None:
    case.admin("drop-user ana")


@pytest.mark.parametrize("end", [leave, select_another_database, lose_the_right, be_signed_out])
def test_an_arbiter_that_leaves_or_loses_its_right_is_unregistered(
    case: Case, end: Callable[[Case, FrameConnection], None]
) -> None:
    case.admin("set-permissions ana a *")
    client = case.arbiter("ana secret")
    assert case.node.core.arbitration.count == 1
    end(case, client)
    client.received()
    assert case.node.core.arbitration.count == 0
    assert case.writer.ask("set-safe a -5 mine") == NO_ARBITER
    assert client.received() == []


def test_a_database_that_is_dropped_leaves_no_arbiter(case: Case) -> None:
    case.arbiter()
    case.conflicts("a")
    case.node.admin("drop-db d").close()
    assert case.node.core.arbitration.count == 0


def test_too_many_arbiters_are_refused() -> None:
    case = Case(Limits(arbiters=2))
    first, _ = case.arbiter(), case.arbiter()
    third = case.node.ws()
    assert third.ask("use-db d t; arbiter")[-1] == "error too many arbiters: a node takes 2 \n"
    assert first.ask("arbiter") == ["ok \n"]
    first.close()
    assert third.ask("arbiter") == ["ok \n"]


# -- flow control ----------------------------------------------------------------------------------


def test_resolving_a_conflict_makes_room_for_the_next_one() -> None:
    case = Case(Limits(arbiter_conflicts=2))
    first, second = case.arbiter(), case.arbiter()
    case.conflicts("a", "b", "c", "a")
    messages = first.received()
    assert keys_of(messages) == ["a", "b"]
    response, following = decide(first, messages[0])
    assert (response, keys_of([following])) == ("ok \n", ["c"])
    # Resolving the conflict also frees a slot in the other arbiter's flow-control limit.
    assert keys_of(second.received()) == ["a", "b", "c"]
    assert keys_of(first.ask("arbiter")) == ["a", "b"]


@pytest.mark.many_cases
def test_thousands_of_open_conflicts_do_not_close_an_arbiter() -> None:
    """Sending all conflicts at once would exceed the connection's output limit."""
    many = 2_000
    limits = Limits(output_high_water=4_096, output_limit=64 << 10)
    case = Case(limits)
    first = case.arbiter()
    case.conflicts(*(f"k{number}" for number in range(many)), value="v" * 100)
    first.close()
    client = case.node.ws()
    messages = [text for text in client.ask("use-db d t; arbiter") if text.startswith("resolve ")]
    assert 50 < len(messages) < 500
    assert sum(map(len, messages)) <= limits.output_limit // 4
    decided = 0
    while messages:
        following = []
        for message in messages:
            _, *more = decide(client, message)
            following += more
            decided += 1
        messages = following
    assert decided == many
    assert case.node.core.counters.watchers_closed == 0


def test_a_conflict_larger_than_the_flow_control_limit_is_still_sent() -> None:
    case = Case(Limits(output_limit=4_000, output_high_water=1_000))
    client = case.arbiter()
    case.conflicts("a", "b", value="v" * 2_000)
    (message,) = client.received()
    response, following = decide(client, message)
    assert (response, keys_of([message, following])) == ("ok \n", ["a", "b"])


@pytest.mark.many_cases
def test_an_arbiter_gets_its_conflict_behind_many_that_it_may_not_resolve(case: Case) -> None:
    case.admin("set-permissions ana a z")
    case.arbiter()
    case.conflicts(*(f"k{number}" for number in range(2 * AT_ONCE)), "z")
    ana = case.node.ws()
    assert keys_of(ana.ask("use-db d ana secret; arbiter") + ana.received()) == ["z"]


def test_a_decision_that_is_refused_can_be_sent_again(case: Case) -> None:
    client = case.arbiter()
    case.conflicts("a")
    (message,) = client.received()
    node_state = case.node.core.node_state
    node_state.set_backpressure("full")
    assert decide(client, message) == ["error storage unavailable: full \n"]
    node_state.set_backpressure(None)
    assert decide(client, message) == ["ok \n"]
