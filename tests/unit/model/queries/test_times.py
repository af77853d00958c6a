"""In a query, a time with JavaScript's three decimals compares as with Python's six."""

import re
from typing import Any

import pytest

from nuntwist.model.queries import field_index
from tests.support.memory_nodes.rules import Site, site_with_functions
from tests.support.memory_sets.deployments import Deployment
from tests.support.memory_sets.deployments import deployment as deployment

SHORT = "2026-01-01T00:00:00.000Z"
LONG = "2026-01-01T00:00:00.000000Z"
TIMES = {
    "e/before": "2025-12-31T23:59:59.999Z",
    "e/a": SHORT,
    "e/b": LONG,
    "e/c": SHORT,
    "e/after": "2026-01-01T00:00:00.000001Z",
}
MIDNIGHT = ["e/a", "e/b", "e/c"]
RULES = """
[keys."e/{id}"]
list = "anyone"
order_by = ["at"]
where = [["at"], ["all[]"]]
"""
CODE = """
from nuntwist.app import App, Context, PageRequest, QueryContext, ResultPage

app = App()

@app.query
def keys_at(context: QueryContext, at: str) -> list[str]:
    return list(context.query("e/*", where={"at": at}))

@app.query
def pages(context: QueryContext, reverse: bool, page: PageRequest) -> ResultPage[str]:
    options = {"where": {"kind": "event"}, "order_by": "at", "reverse": reverse}
    return context.paginate("e/*", page, lambda key, _: key, **options)

@app.transaction
def add_and_find(context: Context, written: str, wanted: str) -> list[str]:
    context.set("e/d", {"at": written})
    return list(context.query("e/*", order_by="at", equal=wanted))
"""
either_form = pytest.mark.parametrize("time", [SHORT, LONG])


def events() -> Site:
    site = site_with_functions(rules=RULES, code=CODE)
    site.set({key: {"kind": "event", "at": at, "all": [at, at]} for key, at in TIMES.items()})
    return site


def keys_of(response: Any) -> list[str]:
    return [entry["key"] for entry in response["entries"]]


@either_form
def test_bounds_and_filters_find_both_forms_and_change_no_value(time: str) -> None:
    visitor = events().visitor("ann")

    def find(**options: Any) -> list[str]:
        return keys_of(visitor.call("get", pattern="e/*", **options))

    assert find(order_by="at", equal=time) == MIDNIGHT
    assert find(order_by="at", to=time) == ["e/before", *MIDNIGHT]
    assert find(order_by="at", **{"from": time}) == [*MIDNIGHT, "e/after"]
    assert find(where={"at": time}) == MIDNIGHT
    assert find(where={"all[]": [time]}) == MIDNIGHT
    entries = visitor.call("get", pattern="e/*", order_by="at")["entries"]
    assert [(entry["key"], entry["value"]["at"]) for entry in entries] == list(TIMES.items())


@pytest.mark.parametrize("text", [SHORT + "\n", "x" + SHORT[1:], SHORT.replace("2", "\u0662")])
def test_a_text_that_only_resembles_a_time_is_compared_as_it_is(text: str) -> None:
    assert text.encode() in field_index.sort_key(text)


def test_rest_finds_both_forms(deployment: Deployment) -> None:
    page = deployment.page("t")
    for key, time in TIMES.items():
        deployment.call(page, "set", key=key, value=time)
    response = deployment.http("GET", f"keys?pattern=e/*&order_by=.&equal=%22{SHORT}%22", "t")
    assert re.findall(r'"key":"(.*?)"', response.decode()) == MIDNIGHT


@pytest.mark.parametrize(("written", "wanted"), [(SHORT, LONG), (LONG, SHORT)])
def test_functions_find_a_new_key_in_the_other_form(written: str, wanted: str) -> None:
    site = events()
    watcher = site.node.page("d", "t")
    watcher.call("watch", call={"name": "keys_at", "args": {"at": wanted}})
    args = {"written": written, "wanted": wanted}
    assert site.back_end.call("call", name="add_and_find", args=args)["value"] == [*MIDNIGHT, "e/d"]
    site.node.clock.advance(1)
    (window,) = watcher.messages()[-1]["params"]["windows"]
    assert window["value"] == [*MIDNIGHT, "e/d"]


@pytest.mark.parametrize("reverse", [False, True])
def test_a_cursor_of_an_earlier_release_skips_and_repeats_nothing(
    reverse: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read(size: int, after: str = "", end: str = "") -> tuple[Any, Any]:
        """Read the same events from a new node, with a query and with a function."""
        back_end = events().back_end
        back_end.call("remove", key="e/b")
        back_end.call("merge", key="e/after", value={"at": "2026-01-01T00:00:00.001Z"})
        query = {"pattern": "e/*", "order_by": "at", "reverse": reverse, "limit": size}
        args = {"reverse": reverse, "page": {"size": size, "after": end}}
        page = back_end.call("read_call", name="pages", args=args)["value"]
        return back_end.call("get", **query, after=after), page

    with monkeypatch.context() as earlier:
        earlier.setattr(field_index, "_SHORT_TIME", re.compile(b"(?!)"))
        response, page = read(2)
    seen = keys_of(response)
    response, page = read(5, response["next"], page["end"])
    assert keys_of(response) == page["items"]
    assert sorted(seen + page["items"]) == sorted(TIMES.keys() - {"e/b"})
