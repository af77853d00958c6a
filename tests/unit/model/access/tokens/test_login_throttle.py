"""The login throttle delays addresses with repeated failed logins, and no others."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.task import Clock

from nuntwist.base.limits import Limits
from nuntwist.core.operations.logins import TOO_MANY_FAILURES
from nuntwist.model.access.tokens.login_throttle import (
    ADDRESSES,
    FORGIVEN_SECONDS,
    GUESS_SECONDS,
    GUESSES,
    MAX_PAUSE,
    MAX_WAIT,
    REFUSAL_SECONDS,
    LoginThrottle,
    address_of,
)
from nuntwist.testing import PASSWORD, USER, LineConnection, MemoryNode
from tests.support.memory_nodes.signed_tokens import SECRET, signed


@pytest.mark.parametrize(
    ("peer", "address"),
    [
        ("10.0.0.1:5000", "10.0.0.1"),
        ("10.0.0.1", "10.0.0.1"),
        ("[2001:db8::1]:5000", "2001:db8::/64"),
        ("2001:db8::1", "2001:db8::/64"),
        ("[2001:db8::ffff:1]:1", "2001:db8::/64"),
        ("[::ffff:10.0.0.1]:5000", "10.0.0.1"),
        ("[fe80::1%eth0]:5000", "fe80::/64"),
        ("/run/nun.sock", "/run/nun.sock"),
        ("http", "http"),
        ("", ""),
        ("[", ""),
        ("::::", "::::"),
    ],
)
def test_a_peer_maps_to_its_ipv4_address_or_ipv6_network(peer: str, address: str) -> None:
    assert address_of(peer) == address


@given(st.text(max_size=30))
def test_any_peer_text_maps_to_an_address_without_an_error(peer: str) -> None:
    assert isinstance(address_of(peer), str)


def failing(limit: int = 3, times: int = 0) -> tuple[Clock, LoginThrottle]:
    clock = Clock()
    logins = LoginThrottle(limit, clock)
    for _ in range(times):
        logins.failed("a:1")
    return clock, logins


def test_failed_returns_true_only_when_the_limit_is_reached() -> None:
    _, logins = failing(3)
    assert [logins.failed("a:1") for _ in range(5)] == [False, False, True, False, False]
    assert [logins.wait("a:9"), logins.wait("b:1")] == [0.0, 0.0]


def test_attempts_are_spaced_further_apart_with_each_failure() -> None:
    _, logins = failing(3, 3)
    assert [logins.wait("a:1") for _ in range(3)] == [0.0, 0.5, 1.0]
    _, logins = failing(3, 3)
    waits = []
    for _ in range(7):
        waits.append(logins.wait("a:1"))
        logins.failed("a:1")
    assert waits == [0.0, 0.5, 1.5, 3.5, 7.5, 15.5, 31.5]
    assert logins.wait("a:1") is None
    _, logins = failing(3, 90)
    assert [logins.wait("a:1") for _ in range(2)] == [0.0, MAX_PAUSE]


def test_an_attempt_that_would_wait_too_long_is_refused_and_delays_no_other() -> None:
    clock, logins = failing(3, 30)
    waits = [logins.wait("a:1") for _ in range(50)]
    assert waits == [0.0, 30.0, 60.0, *[None] * 47]
    clock.advance(MAX_WAIT)
    assert logins.wait("a:1") == 30.0


def test_failures_are_forgiven_over_time() -> None:
    clock, logins = failing(3, 4)
    logins.wait("a:1")
    assert logins.wait("a:1") != 0.0
    clock.advance(2 * FORGIVEN_SECONDS)
    assert [logins.wait("a:1") for _ in range(5)] == [0.0] * 5
    # A long quiet period builds up no credit for future failures.
    clock.advance(1_000.0)
    assert [logins.failed("a:1") for _ in range(3)] == [False, False, True]


def test_credentials_that_succeeded_from_an_address_skip_its_delay() -> None:
    _, logins = failing(3)
    logins.passed("a:1", (b"x", b"y"))
    for _ in range(20):
        logins.failed("a:1")
        logins.failed("b:1")
        logins.wait("a:1", (b"z",))
        logins.wait("b:1", (b"z",))
    assert [logins.wait("a:2", (b"x", b"y")) for _ in range(5)] == [0.0] * 5
    assert logins.wait("a:2", (b"xy",)) != 0.0
    assert logins.wait("b:1", (b"x", b"y")) != 0.0
    logins.forget("a:1", (b"x", b"y"))
    assert logins.wait("a:2", (b"x", b"y")) != 0.0


def test_many_guesses_suspend_the_exemption_for_known_credentials() -> None:
    clock, logins = failing(3, 10)
    logins.passed("a:1", (b"right",))
    # Sending the same wrong credentials repeatedly counts as only one guess.
    for number in range(2 * GUESSES):
        logins.wait("a:1", (b"old %d" % (number % 20),))
    assert logins.wait("a:1", (b"right",)) == 0.0
    for number in range(GUESSES):
        logins.wait("a:1", (b"%d" % number,))
    assert logins.wait("a:1", (b"right",)) is None
    clock.advance(10 * GUESS_SECONDS)
    tried = [logins.wait("a:1", (b"right",)) == 0.0]
    for number in range(100):
        logins.wait("a:1", (b"new %d" % number,))
        tried.append(logins.wait("a:1", (b"right",)) == 0.0)
    assert 5 < sum(tried) < 15


def test_only_the_most_recent_successful_credentials_are_remembered(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("nuntwist.model.access.tokens.login_throttle.REMEMBERED", 2)
    _, logins = failing(1, 3)
    logins.wait("a:1")
    for name in (b"x", b"y", b"x", b"z"):
        logins.passed("a:1", (name,))
    assert [logins.wait("a:1", (name,)) == 0.0 for name in (b"x", b"y", b"z")] == [
        True,
        False,
        True,
    ]


def test_a_limit_of_zero_disables_the_throttle() -> None:
    _, logins = failing(0, 100)
    assert logins.wait("a:1") == 0.0


def test_the_oldest_address_is_forgotten_when_the_table_is_full() -> None:
    _, logins = failing(1, 5)
    logins.failed("b:1")
    for number in range(ADDRESSES - 1):
        logins.failed(f"{number}:1")
    assert logins.wait("a:1") == 0.0
    logins.wait("b:1")
    assert logins.wait("b:1") != 0.0


# -- over connections --


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode(limits=Limits(failed_logins=3))
    node.admin("create-db d t", f"use-db d {PASSWORD}", "create-user ana u").close()
    return node


def fail(node: MemoryNode, times: int) -> None:
    client = node.tcp()
    for _ in range(times):
        assert client.ask("use-db d wrong") == "error Invalid token \n"
    client.close()


def waiting(node: MemoryNode, command: str) -> LineConnection:
    client = node.tcp()
    client.send(command)
    assert client.received() == ""
    return client


@pytest.mark.parametrize(
    ("command", "response"),
    [
        ("use-db d ana u\nping", "ok \npong\nok \n"),
        ("use-db d x\nping", "error Invalid token \npong\nok \n"),
        ("auth no-one x\nping", "invalid auth\nok \npong\nok \n"),
    ],
)
def test_a_delayed_login_also_delays_the_commands_behind_it(
    node: MemoryNode, command: str, response: str
) -> None:
    fail(node, 3)
    first = node.tcp()
    assert first.ask("use-db d t") == "ok \n"
    client = waiting(node, command)
    assert first.ask("ping") == "pong\nok \n"
    node.clock.advance(0.4)
    assert client.received() == ""
    node.clock.advance(0.2)
    node.settle()
    assert client.received() == response
    assert node.core.counters.delayed_logins == 1


def test_clients_that_disconnect_during_a_delay_do_not_affect_later_logins(
    node: MemoryNode,
) -> None:
    fail(node, 3)
    node.tcp().ask("use-db d t")
    for _ in range(5):
        waiting(node, "use-db d ana u").close()
    node.clock.advance(60.0)
    node.settle()
    assert node.tcp().ask("use-db d t") == "ok \n"


def test_many_connections_from_one_address_share_one_failure_limit(node: MemoryNode) -> None:
    """Twenty connections send 50 wrong tokens each, and fewer than 40 are checked."""
    clients = [node.tcp() for _ in range(20)]
    for client in clients:
        client.send("use-db d wrong\n" * 50)
    for _ in range(60):
        node.clock.advance(1.0)
        node.settle()
    refused = "".join(client.received() for client in clients)
    assert node.core.counters.failed_logins < 40
    assert refused.count("Invalid token") == node.core.counters.failed_logins
    assert "too many failed logins" in refused


def attack(node: MemoryNode) -> None:
    """Send 50 wrong tokens on each of twenty connections."""
    for _ in range(20):
        node.tcp().send("\n".join(f"use-db d wrong{number}" for number in range(50)))


LOGINS = [f"auth {USER} {PASSWORD}", f"use-db $admin {PASSWORD}", "use-db d t", "use-db d ana u"]


@pytest.mark.parametrize("login", LOGINS)
def test_known_credentials_are_accepted_at_once_during_an_attack(
    node: MemoryNode, login: str
) -> None:
    assert node.tcp().ask(login).endswith("ok \n")
    attack(node)
    assert node.tcp().ask(login).endswith("ok \n")
    assert node.ws().ask(login)[-1] == "ok \n"
    assert node.tcp().ask(login).endswith("ok \n")
    waiting(node, f"{login}x")
    assert node.core.counters.delayed_logins > 20


def test_known_credentials_skip_the_delay_over_http(node: MemoryNode) -> None:
    assert node.post("use-db d t; set k 1; get k") == "empty;empty;value 1\n"
    for number in range(5):
        node.post(f"use-db d wrong{number}")
    assert node.post("use-db d t; get k") == "empty;value 1\n"
    assert node.post("use-db d ana u") == ""


@pytest.mark.parametrize(
    "change",
    [
        ("use-db d t", "set-token keep ana other"),
        ("use-db d t", "drop-user ana"),
        ("drop-db d", "create-db d t"),
        ("drop-db d", "create-db d t", "use-db d t", "create-user ana other"),
    ],
)
def test_known_credentials_lose_their_exemption_once_they_fail(
    node: MemoryNode, change: tuple[str, ...]
) -> None:
    admin = node.admin()
    assert node.tcp().ask("use-db d ana u") == "ok \n"
    fail(node, 3)
    for command in change:
        admin.ask(command)
    # The first attempt skips the delay because the credentials were valid before. Later attempts
    # wait like any other.
    assert node.tcp().ask("use-db d ana u") == "error Invalid token \n"
    node.tcp().send("use-db d ana y")
    waiting(node, "use-db d ana u")


def test_a_signed_token_does_not_wait(node: MemoryNode) -> None:
    """A signed token cannot be guessed, and each page load may bring a new one."""
    node.admin(f"use-db d {PASSWORD}", f"set-signing-keys keep {SECRET}")
    attack(node)
    assert node.tcp().ask(f"use-db d jwt {signed()}") == "ok \n"
    waiting(node, "use-db d jwt x.y.z")
    waiting(node, "use-db $admin jwt x.y.z")


def test_the_refusal_of_a_throttled_login_is_itself_delayed(node: MemoryNode) -> None:
    """Otherwise one connection could send thousands of attempts a second."""
    peer = node.tcp().protocol.session.identity.peer
    for _ in range(30):
        node.core.login_throttle.failed(peer)
    node.tcp().send("use-db d x")
    clients = [waiting(node, f"use-db d x{number}") for number in range(20)][2:]
    node.clock.advance(REFUSAL_SECONDS - 0.1)
    assert {client.received() for client in clients} == {""}
    node.clock.advance(0.2)
    node.settle()
    assert {client.received() for client in clients} == {f"error {TOO_MANY_FAILURES.decode()} \n"}


@pytest.mark.parametrize("command", ["use-db d x", "auth no-one x", "use-db d jwt ey.a.b"])
def test_a_delayed_login_does_not_keep_its_closed_session(node: MemoryNode, command: str) -> None:
    fail(node, 3)
    node.tcp().ask("use-db d t")
    timers = len(node.timers())
    client = waiting(node, command)
    session = client.protocol.session
    client.close()
    assert not session.input.waiting
    assert len(node.timers()) == timers
