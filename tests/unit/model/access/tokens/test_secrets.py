"""Tokens are hashed in threads, cached once verified, and never shown or stored in clear."""

import random
import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from twisted.internet.defer import Deferred, execute
from twisted.logger import LogEvent, formatEvent, globalLogPublisher

from nuntwist.model.access.tokens.secrets import (
    PER_ADDRESS,
    TOO_MANY,
    ScryptSecrets,
    check_secret,
    hash_secret,
)
from nuntwist.testing import FrameConnection, LineConnection, MemoryNode

STORED = hash_secret(b"right", b"salt" * 4, 1)


class Threads:
    """Fake threads that run their work only when the test calls ``run``.

    :ivar waiting: the calls that have not run yet.
    :ivar count: the number of calls submitted so far.
    """

    def __init__(self) -> None:
        self.waiting: list[tuple[Deferred[Any], Callable[..., Any], tuple[Any, ...]]] = []
        self.count = 0

    def __call__(self, function: Callable[..., Any], *args: Any) -> Deferred[Any]:
        self.count += 1
        done: Deferred[Any] = Deferred()
        self.waiting.append((done, function, args))
        return done

    def run(self) -> None:
        """Run the calls that are waiting now."""
        waiting, self.waiting = self.waiting, []
        for done, function, args in waiting:
            execute(function, *args).chainDeferred(done)


def make(threads: Callable[..., Deferred[Any]]) -> ScryptSecrets:
    return ScryptSecrets(threads, random.Random(7).randbytes, log_n=1)


def renew(node: MemoryNode, threads: Callable[..., Deferred[Any]]) -> None:
    """Make a node forget the tokens that it has verified."""
    vars(node.core.secrets).update(vars(make(threads)))


def result_of(deferred: Deferred[Any]) -> list[Any]:
    found: list[Any] = []
    deferred.addBoth(found.append)
    return found


# -- stored hashes --


def test_a_stored_hash_contains_its_algorithm_cost_and_salt() -> None:
    stored = hash_secret(b"right", b"0123456789abcdef", 4)
    assert re.fullmatch(
        rb"\$scrypt\$ln=4,r=8,p=1\$MDEyMzQ1Njc4OWFiY2RlZg\$[A-Za-z0-9+/]{43}", stored
    )
    assert check_secret(b"right", stored)
    assert hash_secret(b"right", b"another salt", 4) != stored


def test_the_default_scrypt_cost_is_14_with_a_salt_of_16_bytes() -> None:
    calls: list[tuple[Any, ...]] = []

    def note(*args: Any) -> Deferred[Any]:
        calls.append(args)
        return Deferred()

    ScryptSecrets(note, random.Random(1).randbytes).hash(b"right")
    function, secret, salt, log_n = calls[0]
    assert (function, secret, len(salt), log_n) == (hash_secret, b"right", 16, 14)


@given(st.binary(max_size=40))
@example(b"right ")
@example(b"righ")
@example(b"")
def test_only_the_original_secret_matches_its_hash(secret: bytes) -> None:
    assert check_secret(secret, STORED) == (secret == b"right")


@given(st.binary(max_size=80))
@example(b"")
@example(b"right")
@example(b"$scrypt$ln=1,r=8,p=1$$")
@example(b"$scrypt$ln=1,r=8,p=1$c2FsdA$!!!!")
@example(b"$scrypt$ln=1$c2FsdA$c2FsdA")
@example(b"$scrypt$ln=x,r=8,p=1$c2FsdA$c2FsdA")
@example(b"$scrypt$ln=99,r=8,p=1$c2FsdA$c2FsdA")
@example(b"$scrypt$ln=-1,r=8,p=1$c2FsdA$c2FsdA")
@example(b"$scrypt$ln=20,r=32,p=1$c2FsdA$c2FsdA")
@example(b"$scrypt$ln=17,r=1,p=1$c2FsdA$c2FsdA")
@example(b"$argon2$ln=1,r=8,p=1$c2FsdA$c2FsdA")
@example(b"$scrypt$ln=1,r=8,p=1$c2FsdA$c2FsdA$more")
def test_a_malformed_hash_never_matches(stored: bytes) -> None:
    assert check_secret(b"right", stored) is False


@pytest.mark.parametrize(
    "costs", [b"ln=20,r=32,p=16", b"ln=17,r=8,p=1", b"ln=16,r=8,p=16", b"ln=1_0,r=8,p=1"]
)
def test_a_hash_with_an_excessive_cost_is_not_computed(
    monkeypatch: pytest.MonkeyPatch, costs: bytes
) -> None:
    """An untrusted archive can contain such a hash."""
    monkeypatch.setattr(
        "nuntwist.model.access.tokens.secrets.derive", lambda *_: pytest.fail("it was tried")
    )
    assert check_secret(b"right", b"$scrypt$" + costs + b"$c2FsdA$c2FsdA") is False


def test_a_hash_with_a_higher_cost_can_still_be_checked() -> None:
    stored = hash_secret(b"right", b"salt", 15)
    assert check_secret(b"right", stored)
    assert not check_secret(b"wrong", stored)


@given(st.integers(0, len(STORED) - 1), st.integers(1, 255))
def test_a_hash_with_a_changed_byte_does_not_match(place: int, change: int) -> None:
    changed = bytes([STORED[place] ^ change])
    stored = STORED[:place] + changed + STORED[place + 1 :]
    # The last base64 characters of the salt and of the hash contain unused bits, so the secret may
    # still match if one of these characters has changed.
    says_nothing = STORED[place + 1 : place + 2] in (b"", b"$")
    assert check_secret(b"right", stored) is False or says_nothing


# -- concurrent checks --


def test_a_new_hash_is_salted_and_verifies_only_its_secret() -> None:
    at_once = make(execute)
    (stored,) = result_of(at_once.hash(b"right"))
    assert result_of(at_once.verify(b"right", stored)) == [True]
    assert result_of(at_once.verify(b"wrong", stored)) == [False]
    assert result_of(at_once.hash(b"right")) != [stored]


def test_identical_concurrent_checks_share_one_computation() -> None:
    threads = Threads()
    keeper = make(threads)
    right = [result_of(keeper.verify(b"right", STORED)) for _ in range(5)]
    wrong = [result_of(keeper.verify(b"wrong", STORED)) for _ in range(5)]
    other = result_of(keeper.verify(b"right", hash_secret(b"right", b"else", 1)))
    while threads.waiting:
        threads.run()
    assert threads.count == 3
    assert right == [[True]] * 5
    assert wrong == [[False]] * 5
    assert other == [True]


def test_a_successful_check_is_cached_and_a_failed_one_is_not() -> None:
    threads = Threads()
    keeper = make(threads)
    keeper.verify(b"right", STORED)
    keeper.verify(b"wrong", STORED)
    threads.run()
    assert threads.count == 2
    for _ in range(5):
        assert result_of(keeper.verify(b"right", STORED)) == [True]
    assert threads.count == 2
    again = result_of(keeper.verify(b"wrong", STORED))
    assert threads.count == 3
    assert again == []


def test_the_least_recently_used_check_is_evicted_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nuntwist.model.access.tokens.secrets.REMEMBERED", 3)
    threads = Threads()
    keeper = make(threads)
    stored = [hash_secret(b"right", b"%d" % number, 1) for number in range(4)]

    def check(number: int) -> bool:
        """Verify a secret, and return whether a hash had to be computed."""
        before = threads.count
        keeper.verify(b"right", stored[number])
        threads.run()
        return threads.count > before

    assert [check(n) for n in (0, 1, 2)] == [True] * 3
    assert not check(0)
    assert check(3)
    assert [check(n) for n in (0, 2, 3)] == [False] * 3
    assert check(1)


def test_different_secret_and_hash_pairs_never_share_a_cache_entry() -> None:
    """The cache key must record the boundary between the secret and the stored hash."""
    threads = Threads()
    keeper = make(threads)
    keeper.verify(b"right", STORED)
    threads.run()
    keeper.verify(STORED[-1:] + b"right", STORED[:-1])
    keeper.verify(b"ight", STORED + b"r")
    assert threads.count == 3


def test_a_failure_in_the_thread_reaches_every_waiting_check() -> None:
    threads = Threads()
    keeper = make(threads)
    first, second = (result_of(keeper.verify(b"right", STORED)) for _ in range(2))
    threads.waiting.pop()[0].errback(MemoryError("no room"))
    assert [failure.type for failure in first + second] == [MemoryError, MemoryError]
    third = result_of(keeper.verify(b"right", STORED))
    threads.run()
    assert third == [True]


# -- over connections --


@pytest.fixture
def threads() -> Threads:
    return Threads()


@pytest.fixture
def node(threads: Threads) -> MemoryNode:
    """Return a node with the database d (token t). The node hashes tokens in fake threads, which
    run only when the test calls ``finish``."""
    node = MemoryNode()
    node.admin("create-db d t").close()
    renew(node, threads)
    return node


def finish(node: MemoryNode, threads: Threads) -> None:
    while threads.waiting:
        threads.run()
        node.settle()


def selected(node: MemoryNode, threads: Threads) -> LineConnection:
    client = node.tcp()
    client.send("use-db d t")
    finish(node, threads)
    assert client.received() == "ok \n"
    return client


def test_a_token_check_delays_only_its_own_connection(node: MemoryNode, threads: Threads) -> None:
    other = selected(node, threads)
    client, framed = node.tcp(), node.ws()
    client.send("use-db d wrong\nping\nuse-db d wrong\nset a 1\nget a")
    framed.send("use-db d wrong;ping")
    assert client.received() == ""
    assert framed.received() == []
    for number in range(5):
        assert other.ask(f"set k {number}") == "ok \n"
    finish(node, threads)
    no_database = "error no-db-selected\nerror error no-db-selected\n \n"
    wrong = "error Invalid token \n"
    assert client.received() == f"{wrong}pong\nok \n{wrong}{no_database}{no_database}"
    assert framed.received() == [wrong, "pong\n", "ok \n"]


def test_an_unknown_user_takes_as_long_as_a_wrong_token(node: MemoryNode, threads: Threads) -> None:
    client = node.tcp()
    client.send("use-db d nobody t")
    assert client.received() == ""
    ((_, function, arguments),) = threads.waiting
    assert function is check_secret
    assert arguments == (b"t", node.core.secrets.hash_of_no_token)
    finish(node, threads)
    assert client.received() == "error Invalid token \n"
    # A login as an unknown user fails even if an admin creates that user, with the same token,
    # while the token is being checked.
    admin = node.admin()
    client.send("use-db d ana secret")
    admin.send("use-db d t\ncreate-user ana secret")
    finish(node, threads)
    assert admin.received() == "ok \nok \n"
    assert client.received() == "error Invalid token \n"


def test_the_dummy_hash_has_the_usual_cost_and_matches_no_empty_secret(threads: Threads) -> None:
    secrets = make(threads)
    assert not check_secret(b"", secrets.hash_of_no_token)
    cost = secrets.hash_of_no_token.rpartition(b"$")[0].rpartition(b"$")[0]
    hashed = secrets.hash(b"x")
    threads.run()
    stored: list[bytes] = []
    hashed.addCallback(stored.append)
    assert stored[0].startswith(cost + b"$")
    assert len(stored[0]) == len(secrets.hash_of_no_token)


def test_a_login_is_refused_and_counted_when_too_many_checks_are_waiting(
    node: MemoryNode, threads: Threads, logged: list[LogEvent]
) -> None:
    clients = [node.tcp() for _ in range(PER_ADDRESS + 4)]
    for number, client in enumerate(clients):
        client.send(f"use-db d wrong{number}\nping")
    refused = f"error {TOO_MANY.text} \npong\nok \n"
    assert [client.received() for client in clients[-3:]] == ["", refused, refused]
    assert node.core.counters.refused_logins == 2
    assert node.core.counters.failed_logins == 0
    log_lines = [event for event in logged if "too many tokens" in str(formatEvent(event))]
    assert len(log_lines) == 1


def test_later_commands_keep_their_order(node: MemoryNode, threads: Threads) -> None:
    client = node.tcp()
    client.send("ping\nuse-db d t\nset a 1\nget a\nuse-db d t")
    assert client.received() == "pong\nok \n"
    client.transport.producerState = "producing"
    client.send("remove a\nget a")
    assert client.received() == ""
    finish(node, threads)
    assert client.received() == "ok \nok \nvalue 1\nok \nok \nok \nvalue <Empty>\nok \n"


def test_a_repeated_use_db_costs_no_hash(node: MemoryNode, threads: Threads) -> None:
    selected(node, threads)
    before = threads.count
    for _ in range(10):
        assert node.tcp().ask("use-db d t") == "ok \n"
    assert threads.count == before
    assert node.post("use-db d t; get k") == "empty;value <Empty>\n"


def test_only_the_first_of_two_concurrent_create_db_commands_succeeds(
    node: MemoryNode, threads: Threads
) -> None:
    first, second = node.admin(), node.admin()
    first.send("create-db e one")
    second.send("create-db e two")
    assert len(threads.waiting) == 2
    finish(node, threads)
    assert first.received() == "create-db success\nok \n"
    assert second.received() == "error database already exists \n"
    client = node.tcp()
    client.send("use-db e two\nuse-db e one")
    finish(node, threads)
    assert client.received() == "error Invalid token \nok \n"


def test_a_connection_that_closes_during_a_check_runs_no_further_commands(
    node: MemoryNode, threads: Threads
) -> None:
    other = selected(node, threads)
    other.send("watch $connections")
    other.received()
    client, framed, admin = node.tcp(), node.ws(), node.admin()
    client.send("use-db d T\nset a 1")
    framed.send("use-db d t2")
    admin.send("create-db e t\nuse-db e t")
    for connection in (client, framed, admin):
        connection.close()
    finish(node, threads)
    assert other.received() == ""
    assert other.ask("get a") == "value <Empty>\nok \n"
    database = node.core.catalogue.by_name[b"d"]
    assert list(database.sessions) == [other.protocol.session]
    assert node.core.counters.connections == 1


def test_a_connection_that_closes_during_a_valid_login_is_not_counted(
    node: MemoryNode, threads: Threads
) -> None:
    other = selected(node, threads)
    renew(node, threads)
    client = node.tcp()
    client.send("use-db d t\nset a 1")
    client.close()
    finish(node, threads)
    assert other.ask("get $connections") == "value 1\nok \n"
    assert other.ask("get a") == "value <Empty>\nok \n"


def test_a_login_fails_if_its_database_is_dropped_during_the_check(
    node: MemoryNode, threads: Threads
) -> None:
    client, admin = node.tcp(), node.admin()
    client.send("use-db d t")
    admin.send("drop-db d\ncreate-db d t")
    finish(node, threads)
    assert client.received() == "error Not a valid database name \n"
    assert admin.received() == "drop-db success\nok \ncreate-db success\nok \n"


def test_create_user_fails_if_the_database_is_dropped_during_hashing(
    node: MemoryNode, threads: Threads
) -> None:
    admin, other = node.admin(), node.admin()
    admin.send("use-db d t")
    finish(node, threads)
    admin.received()
    admin.send("create-user ana secret")
    other.send("drop-db d")
    before = node.oplog.last.index
    finish(node, threads)
    assert admin.received() == "error Not a valid database name \n"
    assert node.oplog.last.index == before


def test_a_login_fails_if_the_token_changes_during_the_check(
    node: MemoryNode, threads: Threads
) -> None:
    admin = node.admin()
    admin.send("use-db d t")
    finish(node, threads)
    admin.send("set $$token new")
    hashing = threads.waiting.pop()
    renew(node, threads)
    client = node.tcp()
    client.send("use-db d t")
    checking = threads.waiting.pop()
    for done, function, args in (hashing, checking):
        done.callback(function(*args))
        node.settle()
    assert client.received() == "error Invalid token \n"


def test_a_replaced_token_is_refused_although_it_was_cached(
    node: MemoryNode, threads: Threads
) -> None:
    selected(node, threads).close()
    admin = node.admin()
    admin.send("use-db d t\nset $$token new")
    finish(node, threads)
    client = node.tcp()
    client.send("use-db d t\nuse-db d new")
    finish(node, threads)
    assert client.received() == "error Invalid token \nok \n"


def test_an_empty_token_is_refused(node: MemoryNode, threads: Threads) -> None:
    admin = node.admin()
    admin.send("use-db d t\nset $$token\nset $$user_ana ")
    finish(node, threads)
    assert admin.received() == "ok \n" + "error a token cannot be empty \n" * 2
    assert selected(node, threads).ask("ping") == "pong\nok \n"


# -- secrets never appear in clear --

WORDS = ("tango", "uniform", "victor", "whiskey", "xray", "yankee", "zulu", "nun-pwd")
"""All the secrets that ``converse`` uses."""


@pytest.fixture
def logged() -> Iterator[list[LogEvent]]:
    events: list[LogEvent] = []
    globalLogPublisher.addObserver(events.append)
    try:
        yield events
    finally:
        globalLogPublisher.removeObserver(events.append)


def converse(node: MemoryNode) -> tuple[list[str], FrameConnection]:
    """Set and use every kind of secret. Return what the clients received, and a watcher."""
    admin, watcher, sent = node.admin(), node.ws(), []
    watcher.ask("auth nun nun-pwd")
    for text in (
        "create-db e tango",
        "use-db e tango",
        "create-user ana uniform",
        "set $$user_bob victor",
        "set-safe $$user_eve 4 whiskey",
        "rp 1 set $$user_zoe xray",
        "replicate e $$user_joe 3 yankee",
    ):
        sent.append(admin.ask(text))
    watcher.send("use-db e tango;watch $$token;watch $$user_ana")
    sent += watcher.received()
    sent.append(admin.ask("set $$token zulu"))
    sent.append(admin.ask("create-user ana uniform"))
    for name in ("$$token", "$$user_ana", "$$user_bob", "$$user_eve", "$$user_joe"):
        sent.append(admin.ask(f"get {name}"))
        sent.append(admin.ask(f"get-safe {name}"))
    for text in ("keys", "debug pending-ops", "debug list-dbs", "snapshot false e", "help"):
        sent.append(admin.ask(text))
    for text in ("use-db e zulu", "use-db e ana uniform", "use-db e zoe xray"):
        assert node.tcp().ask(text) == "ok \n"
    for text in ("use-db e tango", "use-db e ana zulu", "auth nun tango", "auth tango nun-pwd"):
        sent.append(node.tcp().ask(text))
    return sent, watcher


def test_no_secret_appears_in_storage_responses_or_log_messages(logged: list[LogEvent]) -> None:
    node = MemoryNode()
    sent, watcher = converse(node)
    assert sent[0] == "create-db success\nok \n"
    saved: list[object] = [op for batch in node.oplog.read(0) for op in batch]
    node.storage.load(saved.append, saved.extend)
    saved += [op for d in node.core.catalogue.by_id.values() for s in d.shards for op in s.values()]
    texts = [repr(op) for op in saved] + sent + watcher.received()
    texts += [str(formatEvent(event)) + repr(event.get("log_failure")) for event in logged]
    assert len(saved) > 20
    assert any("wrong credentials" in text for text in texts)
    for text in texts:
        for word in WORDS:
            assert word not in text
    assert "scrypt" not in "".join(sent)


def test_change_notifications_hide_the_values_of_secrets() -> None:
    _, watcher = converse(MemoryNode())
    assert watcher.received() == [
        "changed $$token <hidden>\n",
        "changed-version $$token 1 <hidden>\n",
        "changed $$user_ana <hidden>\n",
        "changed-version $$user_ana 1 <hidden>\n",
    ]


def test_reading_a_secret_reveals_only_that_it_exists() -> None:
    node = MemoryNode()
    converse(node)
    admin = node.admin("use-db e zulu")
    assert admin.ask("get $$token") == "value <hidden>\nok \n"
    assert admin.ask("get-safe $$user_eve") == "value-version 5 <hidden>\nok \n"
    assert admin.ask("get $$user_nobody") == "value <Empty>\nok \n"
    assert admin.ask("increment $$token") == "error Key is not numeric \n"
    assert admin.ask("remove $$token") == "error $$token key cannot be removed \n"


@pytest.mark.parametrize("transport", ["tcp", "ws", "http"])
def test_a_new_token_applies_at_once_on_every_transport(transport: str) -> None:
    node = MemoryNode()
    node.admin("create-db d t", "use-db d t", "set $$token new").close()
    if transport == "http":
        assert node.post("use-db d t; use-db d new") == "Invalid token;empty"
    elif transport == "ws":
        assert node.ws().ask("use-db d t;use-db d new") == ["error Invalid token \n", "ok \n"]
    else:
        assert node.tcp().ask("use-db d t\nuse-db d new") == "error Invalid token \nok \n"
