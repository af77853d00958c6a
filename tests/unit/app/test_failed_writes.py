"""The admin learns the key of a write that has failed in a function, and a visitor never does."""

import pickle
from collections.abc import Callable

import pytest

from nuntwist import client
from nuntwist.app import Database, Request, Response
from nuntwist.app.process.messages import ErrorReport
from tests.support.memory_nodes import routes
from tests.support.memory_nodes.jobs import ask, jobs, new_app, schedule, start
from tests.support.memory_nodes.rules import site_with_functions

RULES = """
[auth]
anonymous = "600/hour"

[keys."typed/{id}"]
schema.type = "string"

[functions.write]
call = "anyone"
"""
CODE = """
from nuntwist.app import App

app = App()

@app.transaction
def write(context):
    context.set("first", 1)
    context.{}
    context.set("last", 1)
"""


@pytest.mark.parametrize(
    ("write", "key"),
    [
        ('merge("hidden", {"a": 1})', "hidden"),
        ('merge("hidden", {"a": 1}, if_version="1")', "hidden"),
        ('set("hidden", 1, if_exists=True)', "hidden"),
        ('set("hidden", 1, ttl_ms=-1)', "hidden"),
        ('remove("hidden", if_exists=True)', "hidden"),
        ('set("typed/hidden", 1)', "typed/hidden"),
        ('add("typed/hidden-", 1)', "typed/hidden-"),
    ],
)
def test_the_refusal_of_a_transaction_names_the_key(write: str, key: str) -> None:
    site = site_with_functions(rules=RULES, code=CODE.format(write))
    for caller in (site.visitor("ann"), site.back_end, site.admin):
        assert "hidden" not in str(caller.call("call", name="write"))
    refusals = site.admin.call("refusals")["refusals"]
    assert [f'(key "{key}' in refusal["reason"] for refusal in refusals] == [True] * 3


@pytest.mark.parametrize(
    "write",
    [
        lambda db: db.merge("hidden", {"a": 1}),
        lambda db: db.set("hidden", 1, if_exists=True),
        lambda db: db.increment("hidden", if_exists=True),
        lambda db: db.remove("hidden", if_exists=True),
        lambda db: db.transaction(
            [
                {"op": "set", "key": "first", "value": 1},
                {"op": "merge", "key": "hidden", "value": {"a": 1}},
            ]
        ),
    ],
)
def test_the_error_of_a_job_names_the_key(write: Callable[[Database], object]) -> None:
    app = new_app()

    @app.job
    def work(db: Database) -> None:
        write(db)

    node = start(app)
    schedule(node, "work")
    node.run_threads()
    assert jobs(node)[0]["error"].endswith(' (key "hidden")')


def test_a_route_that_passes_an_error_on_does_not_reveal_the_key() -> None:
    app = new_app()

    @app.route("/merge")
    def merge(db: Database, request: Request) -> Response:
        try:
            db.merge("hidden", {"a": 1})
        except client.NotFound as error:
            if request.query_string:
                return Response(json=[str(error), error.data])
            raise
        return Response()

    node = routes.start(app)
    for target, status in (("/merge?explain", 200), ("/merge", 500)):
        response = routes.Client(node, f"GET {target}").wait()
        assert response[0] == status
        assert "hidden" not in str(response)
    (reported,) = ask(node, "functions")["errors"]
    assert reported["message"] == 'NotFound: there is no such key (key "hidden")'


def test_a_route_that_passes_a_failed_condition_on_does_not_reveal_the_key() -> None:
    app = new_app()

    @app.route("/set")
    def replace(db: Database, request: Request) -> Response:
        try:
            db.set("hidden", 1, if_exists=True)
        except client.Conflict as error:
            return Response(json=[str(error), error.data])
        return Response()

    response = str(routes.Client(routes.start(app), "GET /set").wait())
    assert "does not meet the condition" in response
    assert "hidden" not in response


def test_a_client_learns_which_of_its_own_keys_has_failed_a_condition() -> None:
    site = site_with_functions(rules=RULES, code=CODE.format("get('a')"))
    operations = [{"key": "first", "value": 1}, {"op": "check", "key": "lock", "if_exists": True}]
    error = site.back_end.call("transaction", operations=operations)
    assert error["message"] == 'the key "lock" does not meet the condition of the write'


def test_the_key_reaches_the_application_process_and_returns() -> None:
    error = client.NotFound("there is no such key")
    error.add_note('key "hidden"')
    report = ErrorReport.of(pickle.loads(pickle.dumps(error)))
    assert report.message == 'there is no such key (key "hidden")'
