"""The routes of an application: their requests and responses, their limits, and fairness."""

import gc
import json
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs, formatEvent

from nuntwist import client
from nuntwist.app import App, Database, Refused, Request, Response
from nuntwist.app.routes import runner
from nuntwist.app.routes.http import RouteHandler
from nuntwist.features.plugins.in_process.local_driver import LocalDriver
from nuntwist.net.http.console import console_paths
from nuntwist.net.http.monitoring import ROUTES
from nuntwist.net.http.nuntwist_js import MODULES
from nuntwist.net.http.openapi import OPENAPI
from nuntwist.testing import Connection, MemoryNode
from tests.support.memory_nodes.jobs import ask, new_app, schedule
from tests.support.memory_nodes.routes import Client, start
from tests.support.memory_nodes.threads import LIMIT, Gate
from tests.support.memory_nodes.threads import gate as gate
from tests.support.memory_sets.memory_set import MemorySet


def test_a_route_gets_the_raw_request_and_uses_the_database() -> None:
    app = new_app()

    @app.route("/hooks/*", methods=["POST"])
    def hook(db: Database, request: Request) -> Response:
        db.set("body", request.body.hex())
        seen = [request.method, request.path, request.query_string, request.address]
        seen += [request.headers["x-SIGNATURE"], request.query.get_all("a"), request.query.get("z")]
        cookies = [("Set-Cookie", "a=1"), ("Set-Cookie", "b=2")]
        return Response(json=seen, status=201, headers=cookies)

    node = start(app)
    request = Client(node, "POST /hooks/a%20b?a=1;2&a=%C3%A4", b"\xff\r\n ", "X-Signature: t=1")
    status, head, body = request.wait()
    assert status == 201
    assert json.loads(body) == [
        "POST",
        "/hooks/a b",
        "a=1;2&a=%C3%A4",
        "203.0.113.1",
        "t=1",
        ["1;2", "ä"],
        None,
    ]
    assert "content-type: application/json" in head
    assert head.count("set-cookie") == 2
    assert ask(node, "get", key="body")["value"] == "ff0d0a20"


@pytest.mark.parametrize(
    ("line", "status"),
    [("POST /hooks/pay/", 404), ("POST /hook/pay", 404), ("PUT /hooks/pay", 405), ("POST /", 400)],
)
@pytest.mark.parametrize("body", [b"", b'{"note": ";use-db shop tok;set a 1;"}'])
def test_a_misdirected_webhook_is_refused_and_logged(line: str, status: int, body: bytes) -> None:
    app = new_app()
    for path in ("/hooks/pay", "/downloadable-reports"):
        app.route(path, methods=["POST"])(lambda db, request: Response(status=204))
    node = start(app)
    with capturedLogs() as events:
        assert Client(node, line, body).status == status
    assert "the most similar route is /hooks/pay" in formatEvent(events[0])
    assert ask(node, "get", key="a") == {}


@pytest.mark.parametrize("path", ["/healthz", "/metrics", "/console", "/v1/openapi.json", "/x"])
def test_with_an_application_only_the_root_path_takes_classic_commands(path: str) -> None:
    node = start(new_app())
    commands = b"\n use-db shop tok;increment a"
    assert Client(node, f"POST {path}", commands).status in (404, 405)
    assert Client(node, "POST /", commands).status == 200
    assert ask(node, "get", key="a")["value"] == 1
    assert Client(MemoryNode(), "POST /x", b"{}").status == 200


def test_the_exact_path_and_then_the_longest_prefix_is_chosen() -> None:
    app = new_app()
    for path in ("/a/*", "/a/b/*", "/a/b/c"):
        app.route(path)(lambda db, request, path=path: Response(path))
    node = start(app)
    chosen = [Client(node, f"GET {path}").wait()[2] for path in ("/a/x", "/a/b/x", "/a/b/c")]
    assert chosen == [b"/a/*", b"/a/b/*", b"/a/b/c"]
    assert Client(node, "GET /a").wait()[0] == 404
    assert Client(node, "HEAD /a/x").wait()[::2] == (200, b"")
    status, head, _ = Client(node, "POST /a/x").wait()
    assert (status, "allow: get, head" in head) == (405, True)


def fail(request: Request) -> Any:
    raise RuntimeError("the secret is hunter2")


def refuse(request: Request) -> Any:
    raise Refused("Wrong signature.", "forbidden")


@pytest.mark.parametrize(
    ("function", "status", "body", "errors"),
    [
        (fail, 500, b"internal server error\n", 1),
        (lambda request: None, 500, b"internal server error\n", 1),
        (lambda request: Response(headers={"a": "b\r\nc: d"}), 500, b"internal server error\n", 1),
        (
            lambda request: Response(headers={"Content-Length": "1"}),
            500,
            b"internal server error\n",
            1,
        ),
        (refuse, 403, b"Wrong signature.\n", 0),
        (
            lambda request: request.headers["Signature"],
            400,
            b"the header Signature is missing\n",
            0,
        ),
        (lambda request: request.json(), 400, b"the body must be JSON\n", 0),
        (lambda request: Response(status=204), 204, b"", 0),
    ],
)
def test_the_outcome_of_a_route_decides_the_status(
    function: Any, status: int, body: bytes, errors: int
) -> None:
    app = new_app()
    app.route("/hook", methods=["POST"])(lambda db, request: function(request))
    node = start(app)
    assert Client(node, "POST /hook", b"{").wait()[::2] == (status, body)
    assert node.core.counters.plugin_errors == errors


def test_a_body_with_half_of_a_surrogate_pair_is_refused_with_that_cause() -> None:
    app = new_app()
    app.route("/hook", methods=["POST"])(lambda db, request: request.json())
    status, _, body = Client(start(app), "POST /hook", rb'"\ud83d"').wait()
    assert status == 400
    assert b"half of a surrogate pair" in body


@pytest.mark.parametrize(
    ("rest", "status"),
    [("../a", 400), ("%2e%2e%2fa", 400), ("a/..", 400), ("./a", 400), ("a%00", 400), ("a..b", 200)],
)
def test_a_path_with_a_dot_segment_does_not_reach_a_route(rest: str, status: int) -> None:
    app = new_app()
    app.route("/files/*")(lambda db, request: Response())
    assert Client(start(app), f"GET /files/{rest}").wait()[0] == status


def test_the_driver_of_a_request_is_freed_without_garbage_collection(gate: Gate) -> None:
    app = new_app()
    app.route("/hook")(lambda db, request: Response(json=db.increment("n")))
    node = start(app)

    def drivers() -> set[LocalDriver]:
        return {found for found in gc.get_objects() if type(found) is LocalDriver}

    gc.disable()
    try:
        before = drivers()
        assert Client(node, "GET /hook").wait()[0] == 200
        for thread in gate.threads("route"):
            thread.join(LIMIT)
        assert drivers() == before
    finally:
        gc.enable()


def test_a_long_body_is_refused_before_it_is_read() -> None:
    app = new_app()
    app.route("/hook", methods=["POST"], max_bytes=10)(lambda db, request: Response())
    node = start(app)
    assert Client(node, "POST /hook", b"x" * 10).wait()[0] == 200
    connection = Connection(node, node.site)
    connection.deliver(b"POST /hook?a HTTP/1.1\r\nContent-Length: 11\r\n\r\n")
    assert connection.taken().startswith(b"HTTP/1.1 413")


def test_each_address_has_its_own_rate() -> None:
    app = new_app()
    app.route("/hook", rate="2/minute")(lambda db, request: Response())
    node = start(app)
    responses = [Client(node, "GET /hook", address=address).wait() for address in (1, 1, 1, 2)]
    assert [status for status, _, _ in responses] == [200, 200, 429, 200]
    assert "retry-after: 30" in responses[2][1]
    assert node.core.counters.routes_refused == 1


def test_the_writes_of_a_route_count_towards_the_growth_of_its_client() -> None:
    app = new_app()

    @app.route("/store/*")
    def store(db: Database, request: Request) -> Response:
        try:
            db.set(request.path[1:], "x" * 6_000)
        except client.RateLimited:
            return Response(status=429)
        return Response()

    node = start(app)
    ask(node, "set_rules", text='auth.growth = "10KiB/day"')
    requests = [("a", 1), ("b", 1), ("c", 2)]
    statuses = [Client(node, f"GET /store/{key}", address=at).wait()[0] for key, at in requests]
    assert statuses == [200, 429, 200]


def blocking_app(gate: Gate, **options: Any) -> App:
    app = new_app()

    @app.route("/slow", **options)
    def slow(db: Database, request: Request) -> Response:
        gate.wait(LIMIT)
        db.increment("done")
        return Response()

    app.route("/quick")(lambda db, request: Response())
    return app


def test_a_flood_from_one_address_leaves_threads_for_others_and_for_jobs(
    gate: Gate, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "MAX_WAITING", 100)
    app = blocking_app(gate, timeout=60)

    @app.job
    def job(db: Database) -> None:
        db.set("job", True)

    node = start(app)
    flood = [Client(node, "GET /slow") for _ in range(8 + runner.MAX_WAITING + 1)]
    assert len(gate.threads("route")) == 8
    assert [request.status for request in flood[-2:]] == [None, 429]
    assert Client(node, "GET /quick", address=2).wait()[0] == 200
    for address in range(2, 20):
        Client(node, "GET /slow", address=address)
    schedule(node, "job")
    node.run_threads(until=lambda: not node.application.jobs.running)
    assert ask(node, "get", key="job")["value"] is True
    node.clock.advance(runner.WAIT_SECONDS + 0.1)
    assert [request.status for request in flood[7:9]] == [None, 503]
    gate.set()
    node.run_threads()
    assert ask(node, "get", key="done")["value"] == 16


def test_an_office_may_open_a_page_that_requests_a_route_several_times(
    gate: Gate,
) -> None:
    node = start(blocking_app(gate))
    for _ in range(2):
        gate.clear()
        requests = [Client(node, "GET /slow") for _ in range(400)]
        gate.set()
        node.run_threads()
        assert {request.status for request in requests} == {200}


def test_a_request_waits_for_a_thread_for_half_a_minute(gate: Gate) -> None:
    node = start(blocking_app(gate, timeout=60))
    requests = [Client(node, "GET /slow") for _ in range(10)]
    node.clock.advance(29)
    gate.set()
    assert {request.wait()[0] for request in requests} == {200}


def test_a_route_with_too_many_blocked_threads_holds_up_no_other_route(
    gate: Gate, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nuntwist.app.execution.executor.MAX_ABANDONED", 1)
    node = start(blocking_app(gate, timeout=1))
    Client(node, "GET /slow")
    node.clock.advance(2)
    assert Client(node, "GET /slow").status == 503
    assert Client(node, "GET /quick").wait()[0] == 200


def test_a_request_whose_client_has_left_runs_only_if_it_has_started(gate: Gate) -> None:
    node = start(blocking_app(gate))
    for request in [Client(node, "GET /slow") for _ in range(12)]:
        request.close()
    gate.set()
    node.run_threads()
    assert ask(node, "get", key="done")["value"] == 8


def test_timed_out_routes_cannot_write_or_pile_up_threads(
    gate: Gate,
) -> None:
    node = start(blocking_app(gate, timeout=1))
    requests = [Client(node, "GET /slow") for _ in range(30)]
    node.clock.advance(runner.WAIT_SECONDS + 1)
    statuses = [request.status for request in requests]
    assert set(statuses) == {504, 503}
    assert statuses.count(504) == len(gate.threads("route")) == 16
    other = Client(node, "GET /slow", address=2)
    gate.set()
    assert other.wait()[0] == 200
    assert ask(node, "get", key="done")["value"] == 1


def test_an_address_is_served_again_when_its_late_routes_return(gate: Gate) -> None:
    app = new_app()
    app.route("/slow", timeout=1)(lambda db, request: Response(json=gate.wait(LIMIT)))
    node = start(app)
    for _ in range(16):
        Client(node, "GET /slow")
    node.clock.advance(9)
    waiting = Client(node, "GET /slow")
    assert len(gate.threads("route")) == 16
    gate.set()
    assert waiting.wait()[0] == 200


def test_a_stop_lets_admitted_requests_finish_for_a_while(gate: Gate) -> None:
    node = start(blocking_app(gate))
    slow = Client(node, "GET /slow")
    quick = Client(node, "GET /quick")
    finished = Deferred.fromCoroutine(node.application.routes.drain())
    assert Client(node, "GET /quick").status == 503
    assert quick.wait()[0] == 200
    node.clock.advance(runner.GRACE_SECONDS + 0.1)
    assert (slow.status, finished.called) == (503, True)


def test_the_calls_errors_and_time_of_a_route_are_counted(gate: Gate) -> None:
    app = new_app()

    @app.route("/slow", timeout=3)
    def slow(db: Database, request: Request) -> Response:
        gate.wait(LIMIT)
        return Response()

    node = start(app)
    Client(node, "GET /slow")
    node.clock.advance(4)
    totals = node.core.counters.functions[b"shop", "route", "slow"]
    assert (totals.calls, totals.errors, totals.seconds) == (1, 1, pytest.approx(3))


def test_a_route_on_a_secondary_writes_through_the_primary() -> None:
    app = new_app()

    @app.route("/count")
    def count(db: Database, request: Request) -> Response:
        return Response(json=[db.increment("n"), db.get("n")])

    nodes = MemorySet(plugins=lambda place: [app])
    nodes.run(5)
    nodes.nodes[nodes.primary()].admin("create-db shop tok")
    nodes.run(2)
    secondary = nodes.nodes[nodes.primary() % 3 + 1]
    request = Client(secondary, "GET /count")

    def has_responded() -> bool:
        nodes.run(0.5)
        return request.status is not None

    secondary.run_threads(until=has_responded)
    assert json.loads(request.wait()[2]) == [1, 1]


@pytest.mark.parametrize(
    "path",
    [
        b"/",
        b"/*",
        b"/v1/*",
        b"/console/*",
        OPENAPI,
        *sorted(ROUTES),
        *MODULES,
        min(console_paths()),
    ],
    ids=str,
)
def test_a_route_cannot_use_a_built_in_path(path: bytes) -> None:
    with pytest.raises(ValueError, match="path"):
        App().route(path.decode())(lambda db, request: Response())


async def waits(db: Database, request: Request) -> Any: ...


@pytest.mark.parametrize(
    ("path", "options", "function", "message"),
    [
        ("/{id}", {}, None, "cannot be the path"),
        ("/users/{id}", {}, None, "then `id`"),
        ("/users/{id}/{id}", {}, None, "repeats"),
        ("/users/{id}", {}, lambda db, request, id: None, "needs a type hint"),
        ("/a", {"methods": "POST"}, None, "methods"),
        ("/a", {"methods": []}, None, "methods"),
        ("/a", {"method": ["POST"]}, None, "has no option 'method'"),
        ("/a", {"rate": "fast"}, None, "must be a rate"),
        ("/a", {}, waits, "plain `def`"),
        ("/a", {}, lambda request: None, "needs two parameters"),
    ],
)
def test_a_wrong_declaration_is_refused(
    path: str, options: dict[str, Any], function: Any, message: str
) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        App().route(path, **options)(function or (lambda db, request: Response()))


def test_a_request_for_an_unlisted_host_is_refused_in_plain_text() -> None:
    app = App()

    @app.route("/page")
    def page(db: Database, request: Request) -> Response:
        return Response(status=204)

    node = start(app)
    node.site.handlers = [RouteHandler(node.application.routes, (), hosts=["b.example"])]
    status, _, body = Client(node, "GET /page").wait()
    assert status == 403
    assert body.startswith(b"routes do not respond to this host")


def test_only_listed_origins_may_read_the_responses_and_refusals_of_routes() -> None:
    app = new_app()

    @app.route("/refusing", methods=["POST"])
    def refusing(db: Database, request: Request) -> Response:
        raise Refused("No.")

    @app.route("/own")
    def own(db: Database, request: Request) -> Response:
        return Response(status=204, headers={"Access-Control-Allow-Origin": "*"})

    node = start(app)
    node.site.handlers = [RouteHandler(node.application.routes, ["https://a.example"], hosts=())]
    listed = "Origin: https://a.example"
    allowed = "access-control-allow-origin: https://a.example"
    asking = (
        "Access-Control-Request-Method: POST",
        "Access-Control-Request-Headers: x-forwarded-for,authorization",
    )
    status, head, _ = Client(node, "OPTIONS /refusing", b"", listed, *asking).wait()
    assert status == 200
    assert allowed in head
    assert "allow-headers: authorization" in head
    assert "credentials" not in head
    assert allowed in Client(node, "POST /refusing", b"", listed).wait()[1]
    assert "a.example" not in Client(node, "GET /own", b"", listed).wait()[1]
    for line in ("OPTIONS /refusing", "POST /refusing"):
        _, head, _ = Client(node, line, b"", "Origin: http://localhost", *asking).wait()
        assert "access-control" not in head


def test_the_cpu_time_of_a_route_is_charged_to_its_client(monkeypatch: pytest.MonkeyPatch) -> None:
    app = new_app()
    app.route("/a")(lambda db, request: Response(status=204))
    node = start(app)
    scheduler = node.core.pipeline.scheduler
    charged: list[object] = []
    monkeypatch.setattr(
        type(scheduler), "charge_forwarded", lambda _, account, seconds: charged.append(account)
    )
    Client(node, "GET /a").wait()
    assert charged == [scheduler.accounts.of("203.0.113.1")]
