"""Patterns and prefixes that miss a key template, and functions that ask a context for a file."""

from collections.abc import Callable
from typing import Any

import pytest

from nuntwist.app import App, PageRequest, Response
from nuntwist.client import mistakes
from nuntwist.client.generated_keys import format_key
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.routes import Client
from tests.support.memory_nodes.rules import Site

RULES = """
[keys."posts/{id}/likes/{user}"]
[keys."posts/{id}"]
[keys."messages/{room}/{id}"]
[keys."{tenant}/a/b/c/d"]
"""
WRITING_KINDS = ["transaction", "job", "route"]


def site_with(body: Callable[[Any], object]) -> Site:
    """Return a site with one function of each kind, which passes its first argument to ``body``."""
    app = App("d")

    @app.query
    def query(context: Any) -> None:
        body(context)

    @app.transaction
    def transaction(context: Any) -> None:
        body(context)

    @app.job
    def job(db: Any) -> None:
        body(db)

    @app.route("/route")
    def route(db: Any, request: Any) -> Response:
        body(db)
        return Response()

    return Site(RULES, MemoryNode(plugins=[app]))


def reports_of(kind: str, body: Callable[[Any], object]) -> list[str]:
    """Run ``body`` twice in a function, and return the reports."""
    results: list[object] = []
    site = site_with(lambda db: results.extend([body(db), body(db)]))
    with mistakes.collected() as reports:
        if kind == "route":
            Client(site.node, "GET /route").wait()
        else:
            methods = {"query": "read_call", "transaction": "call", "job": "schedule_job"}
            site.admin.call(methods[kind], name=kind)
        site.node.run_threads(until=lambda: results)
    return reports


def test_paging_with_a_variable_is_reported() -> None:
    page = PageRequest(size=5)
    (report,) = reports_of("query", lambda context: context.paginate("posts/{id}*", page, max))
    assert report.endswith('write "posts/*"')


@pytest.mark.parametrize("kind", WRITING_KINDS)
def test_a_removal_is_reported_without_the_values_of_variables(kind: str) -> None:
    (report,) = reports_of(kind, lambda db: db.remove_matching("messages/secret/{id}*"))
    assert report.endswith('write "messages/{room}/*"')
    assert "secret" not in report


@pytest.mark.parametrize("kind", WRITING_KINDS)
def test_an_incomplete_prefix_is_reported_once(kind: str) -> None:
    (report,) = reports_of(kind, lambda db: db.add("messages/", 1))
    assert 'write the prefix as "messages/{room}/"' in report


@pytest.mark.parametrize("kind", ["query", *WRITING_KINDS])
@pytest.mark.parametrize(
    ("pattern", "template", "remedy"),
    [
        ("posts/${id}*", "posts/{id}", "posts/*"),
        ("posts/{secret}*", "posts/{id}", "posts/*"),
        ("messages/{room}/*", "messages/{room}/{id}", "messages/*"),
        ("messages/secret/{id}*", "messages/{room}/{id}", "messages/{room}/*"),
    ],
)
def test_a_variable_in_a_pattern_is_reported_once(
    kind: str, pattern: str, template: str, remedy: str
) -> None:
    (report,) = reports_of(kind, lambda db: db.query(pattern))
    assert f'a variable of "{template}"' in report
    assert report.endswith(f'or write "{remedy}"')
    assert "secret" not in report


@pytest.mark.parametrize("kind", WRITING_KINDS)
def test_a_variable_in_a_prefix_is_reported_once(kind: str) -> None:
    (report,) = reports_of(kind, lambda db: db.add("messages/{secret}/", 1))
    assert report.endswith('"messages/{room}/", with the final slash and a value for each variable')


def added_key(site: Site, prefix: str) -> str:
    return format_key(prefix, round(site.node.clock.wall() * 1000), 0)


def reports_of_client(site: Site, is_visitor: bool, method: str, **params: Any) -> list[str]:
    """Send a request twice, and return the reports."""
    client = site.visitor("ann") if is_visitor else site.back_end
    with mistakes.collected() as reports:
        for _ in range(2):
            client.call(method, **params)
    return reports


@pytest.mark.parametrize("is_visitor", [False, True])
@pytest.mark.parametrize("pattern", ["posts", "posts/{id}"])
def test_the_plain_watch_of_a_client_is_reported_once(is_visitor: bool, pattern: str) -> None:
    (report,) = reports_of_client(Site(RULES), is_visitor, "watch", patterns=["posts/*", pattern])
    assert report.endswith('write "posts/*"')


@pytest.mark.parametrize("is_visitor", [False, True])
def test_a_variable_in_the_query_of_a_client_is_reported_once(is_visitor: bool) -> None:
    site = Site(RULES)
    pattern = "messages/{room}/*"
    requests: list[tuple[str, dict[str, Any]]] = [
        ("get", {"pattern": pattern}),
        ("get", {"pattern": pattern, "count": True}),
        ("watch", {"query": {"pattern": pattern, "limit": 5}}),
        ("remove", {"pattern": pattern}),
    ]
    for method, params in requests:
        (report,) = reports_of_client(site, is_visitor, method, **params)
        assert report.endswith('write "messages/*"')


@pytest.mark.parametrize("is_visitor", [False, True])
def test_the_prefix_of_a_client_is_reported_once(is_visitor: bool) -> None:
    site = Site(RULES)
    (report,) = reports_of_client(site, is_visitor, "set", key=added_key(site, "posts"), value=1)
    assert 'write the prefix as "posts/"' in report


def test_a_watch_that_ends_in_a_slash_is_reported() -> None:
    (report,) = reports_of_client(Site(RULES), False, "watch", patterns=["posts/"])
    assert report.endswith('write "posts/*"')


def test_a_watch_of_a_key_or_of_stored_keys_is_not_reported() -> None:
    site = Site(RULES)
    site.set({"posts": 1, "messages/{room}/1": 1})
    assert site.back_end.call("get", pattern="*", count=True)["count"] == 2
    patterns = ["posts/1", "settings", "drafts/{id}", "posts", "messages/{room}/*"]
    assert reports_of_client(site, False, "watch", patterns=patterns) == []


@pytest.mark.parametrize("kind", WRITING_KINDS)
def test_deliberate_calls_are_not_reported(kind: str) -> None:
    def body(db: Any) -> None:
        for pattern in ("*", "posts/*", "posts*", "posts/1*", "messages/a*", "private/*"):
            db.query(pattern)
        for prefix in ("", "posts/", "posts/draft-", "messages/a/", "private/", "log-"):
            db.add(prefix, 1)
        db.set("posts", 1)
        db.set("messages/" + "a" * 32, 1)

    assert reports_of(kind, body) == []


def test_production_reports_nothing(caplog: pytest.LogCaptureFixture) -> None:
    mistakes.mark_drop()
    site = site_with(lambda context: (context.query("posts/{id}*"), context.add("messages/", 1)))
    assert site.admin.call("call", name="transaction") == {"value": None}
    site.back_end.call("get", pattern="posts/{id}*")
    site.back_end.call("watch", patterns=["posts"])
    site.back_end.call("remove", pattern="posts/{id}*")
    site.back_end.call("set", key=added_key(site, "posts"), value=1)
    assert caplog.messages == []


def test_a_report_is_repeated_for_the_database_of_the_next_test() -> None:
    with mistakes.collected() as reports:
        mistakes.report_once("wrong")
        mistakes.mark_drop()
        mistakes.report_once("wrong")
    assert reports.count("wrong") == 2


@pytest.mark.parametrize(("method", "kind"), [("call", "transaction"), ("read_call", "query")])
@pytest.mark.parametrize("name", ["file_url", "open_file", "upload"])
def test_a_call_for_a_file_names_the_remedy(method: str, kind: str, name: str) -> None:
    site = site_with(lambda context: getattr(context, name)("posts/1"))
    assert f"use db.{name} in" in site.admin.call(method, name=kind)["message"]
