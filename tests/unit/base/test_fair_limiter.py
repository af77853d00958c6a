"""The limiter, and each part of the node that uses one."""

from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import Clock

from nuntwist.app import App, Response
from nuntwist.app.accounts_proxy import AccountsProxy
from nuntwist.app.execution.executor import Execution
from nuntwist.base.fair_limiter import FairLimiter, Overloaded
from nuntwist.model.access.tokens.secrets import ScryptSecrets
from nuntwist.net.proxy import TrustedProxies
from nuntwist.testing import Connection, MemoryNode
from tests.support.memory_nodes.routes import Client, start
from tests.support.memory_nodes.rules import Site

MAX_WAITING = 60
Running = list[Deferred[Any]]
Send = Callable[[int], Any]
"""Sends a request from the address with a number. Its result has a ``status``."""


def hold(running: Running, function: Callable[[], object] = lambda: None) -> Deferred[Any]:
    """Begin work that ends when the test fires its Deferred."""
    running.append(Deferred().addCallback(lambda _: function()))
    return running[-1]


class Requests:
    """Requests whose names begin with their address."""

    def __init__(self, limiter: FairLimiter) -> None:
        self.limiter = limiter
        self.running: Running = []
        self.started: list[str] = []
        self.failed: dict[str, type] = {}

    def add(self, names: str, **options: Any) -> Deferred[Any]:
        for name in names.split():
            result = self.limiter.run(name[0], partial(self._start, name), **options)
            result.addErrback(lambda failure, name=name: self.failed.update({name: failure.type}))
        return result

    def _start(self, name: str) -> Deferred[Any]:
        self.started.append(name)
        return hold(self.running)

    def finish(self) -> str:
        while self.running:
            self.running.pop(0).callback(None)
        assert not self.limiter._queues
        return " ".join(self.started)


def test_addresses_take_turns() -> None:
    requests = Requests(FairLimiter(1, 10))
    requests.add("a1 a2 a3 b1 b2 c1")
    assert requests.finish() == "a1 c1 b1 a2 b2 a3"


def test_an_address_does_not_get_ahead_by_sending_one_request_at_a_time() -> None:
    requests = Requests(FairLimiter(1, 10))
    requests.add("a1 a2 b1").addCallback(lambda _: requests.add("b2"))
    requests.add("c1")
    assert requests.finish() == "a1 b1 c1 a2 b2"


def test_an_address_leaves_half_of_the_free_slots_to_others() -> None:
    requests = Requests(FairLimiter(8, 100))
    requests.add("a " * 9 + "b " * 9 + "c " * 9 + "d e")
    assert "".join(requests.started) == "aaaabbcd"


@pytest.mark.parametrize(
    ("names", "refused"),
    [("a1 a2 a3 a4", "a4"), ("a1 a2 b1 c1", "a2"), ("a1 b1 c1 d1", "a1")],
)
def test_a_full_limiter_refuses_the_newest_of_the_longest_queue(names: str, refused: str) -> None:
    requests = Requests(FairLimiter(1, 3))
    requests.add("x " + names)
    assert requests.failed == {refused: Overloaded}
    assert refused not in requests.finish()


def test_admitted_work_is_never_refused_and_keeps_nobody_out() -> None:
    requests = Requests(FairLimiter(1, 1))
    requests.add("a1 a2 a3 a4", is_admitted=True)
    requests.add("b1 b2")
    assert requests.finish() == "a1 b1 a2 a3 a4"


def test_waiting_ends_with_a_cancellation_the_timeout_or_the_stop() -> None:
    clock = Clock()
    requests = Requests(FairLimiter(1, 10, (5.0, clock)))
    requests.add("a b c").cancel()
    clock.advance(5)
    requests.add("d")
    requests.limiter.stop(EOFError())
    requests.add("e")
    assert requests.failed == {"b": Overloaded, "c": CancelledError, "d": EOFError, "e": EOFError}
    assert requests.finish() == "a"
    assert not clock.getDelayedCalls()


def test_a_long_queue_of_work_that_ends_at_once_needs_no_deep_stack() -> None:
    requests = Requests(FairLimiter(1, 2_000))
    requests.add("a")
    results = [requests.limiter.run("a", partial(succeed, 1)) for _ in range(2_000)]
    requests.finish()
    assert {result.result for result in results} == {1}


def files(running: Running) -> Send:
    site = Site("[keys.f]\nfile = {}\n")
    site.node.policy.trusted = TrustedProxies(["192.168.1.1"])
    site.node.node.files._in_thread = partial(hold, running)
    url = site.admin.call("upload", key="f", size=2)["url"]
    return lambda address: Client(site.node, f"PUT {url}&offset=0", b"a", address=address)


def routes(running: Running) -> Send:
    def execute(execution: Execution) -> None:
        hold(running, Response).addCallback(execution.on_end)

    app = App("shop")
    app.route("/slow")(lambda db, request: Response())
    node = start(app)
    node.application.routes._executors[b"shop"].start = execute
    return lambda address: Client(node, "GET /slow", address=address)


def accounts(running: Running) -> Send:
    def connect(factory: Any) -> Deferred[Any]:
        server = Connection(node, factory)
        response = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
        hold(running, partial(server.deliver, response))
        return succeed(server.protocol)

    node = MemoryNode()
    node.policy.trusted = TrustedProxies(["192.168.1.1"])
    node.site.handlers = [AccountsProxy(Mock(connect=connect), node.core, None)]
    return lambda address: Client(node, "POST /accounts/token", address=address)


def hashing(running: Running) -> Send:
    secrets = ScryptSecrets(lambda *_: hold(running), bytes)
    tokens = (b"%d" % number for number in range(1_000))

    def send(address: int) -> Any:
        login = SimpleNamespace(status=None)
        checked = secrets.verify(next(tokens), b"", str(address))
        checked.addCallbacks(lambda _: 200, lambda failure: failure.value.error.kind.status)
        checked.addCallback(partial(setattr, login, "status"))
        return login

    return send


@pytest.mark.parametrize(
    ("build", "limit"),
    [
        (files, "features.files.transfers.MAX_WAITING"),
        (routes, "app.routes.runner.MAX_WAITING"),
        (accounts, "app.accounts_proxy.MAX_WAITING"),
        (hashing, "model.access.tokens.secrets.TOTAL"),
    ],
)
def test_a_newcomer_is_served_after_30_addresses_have_filled_the_queue(
    build: Callable[[Running], Send], limit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"nuntwist.{limit}", MAX_WAITING)
    running: Running = []
    send = build(running)
    flood = [send(address) for _ in range(7) for address in range(30)]
    newcomer = send(99)
    flood += [send(address) for address in range(30)]
    statuses = [request.status for request in [*flood, newcomer]]
    assert set(statuses) == {None, 429}
    assert MAX_WAITING < statuses.count(None) <= MAX_WAITING + len(running)
    # The newcomer waits for one turn of each address at most.
    for _ in range(len(running) + 30):
        running.pop(0).callback(None)
    assert newcomer.status == 200
