"""The writes of one transaction have the effect that they would have one by one."""

import itertools
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from zope.interface import implementer

from nuntwist.app import App, Context
from nuntwist.interfaces import IWriteValidator
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.rules import Site, site_with_functions

RULES = """
[functions.run]
call = "anyone"
[keys."posts/{id}"]
write = "anyone"
read = "anyone"
owner = "by"
created = "created"
updated = "updated"
counts = { likes = "likes/{id}/*" }
"""
CODE = """
from nuntwist.app import App
app = App()

@app.transaction
def run(context, steps: list):
    return [getattr(context, name)(*arguments, **options) for name, arguments, options in steps]
"""
KEYS = ["posts/1", "posts/2", "likes/1/a"]
keys = st.sampled_from(KEYS)
values = st.fixed_dictionaries(
    {},
    optional={
        "text": st.sampled_from(["a", "b", None]),
        "by": st.sampled_from(["signed:ann", "signed:eve", None]),
        "created": st.just(5),
    },
)
options = st.fixed_dictionaries(
    {},
    optional={"ttl_ms": st.just(9_000), "keep_ttl": st.just(True), "owner": st.just("signed:cy")},
)
steps = st.one_of(
    st.tuples(st.sampled_from(["set", "merge"]), st.tuples(keys, values), options),
    st.tuples(st.just("remove"), st.tuples(keys), st.just({})),
    st.just(("remove_matching", ("posts/*",), {})),
)


def site_with_a_post() -> Site:
    site = site_with_functions(rules=RULES, code=CODE)
    assert "version" in site.visitor("ann").call("set", key="posts/1", value={}, ttl_ms=60_000)
    site.node.clock.advance(1)
    return site


def run(site: Site, caller: str | None, *writes: Any) -> Any:
    page = site.back_end if caller is None else site.visitor(caller)
    return page.call("call", name="run", args={"steps": writes})


def state_of(site: Site) -> list[Any]:
    database = site.node.core.catalogue.by_name[b"d"]
    lifetimes = [database.lifetimes.of(database.find(key.encode())) for key in KEYS]
    return [*map(site.value, KEYS), *(lifetime and lifetime.expires for lifetime in lifetimes)]


@given(st.sampled_from(["bob", None]), st.lists(steps, max_size=8))
@example("bob", [("remove", ["posts/1"], {}), ("set", ["posts/1", {}], {})])
@example(None, [("set", ["posts/2", {"by": "x", "created": 5}], {}), ("set", ["posts/2", {}], {})])
def test_one_transaction_equals_the_same_writes_one_by_one(
    caller: str | None, writes: list[Any]
) -> None:
    one_by_one = site_with_a_post()
    has_owner_rule = (w for w in writes if "owner" not in w[2] or w[1][0].startswith("posts/"))
    valid = [write for write in has_owner_rule if "data" not in run(one_by_one, caller, write)]
    together = site_with_a_post()
    assert "data" not in run(together, caller, *valid)
    assert state_of(together) == state_of(one_by_one)


@pytest.mark.parametrize("caller", ["bob", None])
def test_only_the_option_changes_an_owner(caller: str | None) -> None:
    site = site_with_a_post()
    for method in ("set", "merge"):
        refusal = run(site, caller, (method, ["posts/1", {"by": "signed:bob"}], {}))
        assert "pass the option `owner`" in refusal["message"]
    run(site, caller, ("set", ["posts/1", {"by": None}], {}))
    assert site.value("posts/1")["by"] == "signed:ann"
    for method, key in (("merge", "posts/1"), ("set", "posts/2"), ("add", "posts/")):
        run(site, caller, (method, [key, {}], {"owner": "signed:cy"}))
    posts = site.back_end.call("get", pattern="posts/*")["entries"]
    assert [post["value"]["by"] for post in posts] == ["signed:cy"] * 3


@pytest.mark.parametrize("value", [7, "text", [1]])
def test_a_call_is_refused_if_it_reads_back_a_value_that_is_no_object(value: object) -> None:
    site = site_with_a_post()
    write = ("set", ["posts/2", value], {})
    refusal = run(site, "bob", write, ("get", ["posts/2"], {}))
    assert refusal["data"]["kind"] == "invalid"
    assert refusal["message"] == run(site, "bob", write)["message"]


@given(st.sampled_from(["bob", None]), st.lists(steps, max_size=8))
@example("bob", [("set", ["posts/2", {"created": 5}], {})])
@example("bob", [("set", ["posts/2", {}], {}), ("set", ["likes/1/a", {}], {})])
def test_a_call_reads_the_fields_that_will_be_stored(caller: str | None, writes: list[Any]) -> None:
    orders = [{"order_by": field} for field in ("by", "created", "updated", "likes")]
    reads = [
        *(("query", ["posts/*"], order | {"limit": 1}) for order in orders),
        *(("get", [key], {}) for key in KEYS),
        ("count", ["posts/*"], {"where": {"likes": 0}}),
    ]
    site = site_with_a_post()
    response = run(site, caller, *reads, *(step for write in writes for step in (write, *reads)))
    if "data" in response:
        assert "data" in run(site, caller, *writes)
    else:
        assert response["value"][-len(reads) :] == run(site, caller, *reads)["value"]


def site_with_history(*plugins: object) -> Site:
    """Return a site whose function ``run`` adds a post, and keeps the three newest."""
    app = App(database="d")

    @app.transaction
    def run(context: Context, text: str) -> Any:
        key = context.add("posts/", {"text": text})
        for old_key in list(context.query("posts/*", order_by="created"))[:-3]:
            context.remove(old_key)
        return context.get(key)

    return Site(RULES, MemoryNode(plugins=[app, *plugins]))


def test_a_call_that_keeps_the_newest_entries_keeps_its_own(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site = site_with_history()
    visitor = site.visitor("ann")
    # Real time passes between a read and the commit.
    times = itertools.count(site.node.clock.wall(), 0.002)
    monkeypatch.setattr(site.node.clock, "wall", lambda: next(times))
    added = [visitor.call("call", name="run", args={"text": text}).get("value") for text in "abcde"]
    posts = site.back_end.call("get", pattern="posts/*")["entries"]
    assert [post["value"] for post in posts] == added[-3:]


@pytest.mark.parametrize("field", ["created", "other"])
def test_a_call_is_refused_if_a_validator_changes_what_it_has_sorted_by(field: str) -> None:
    @implementer(IWriteValidator)
    class Replacing:
        name = "replacing"
        database = "d"
        patterns = ("posts/*",)

        def validate(self, write: Any) -> None:
            if not write.is_removal:
                write.replace({**write.new, field: 2**50})

    site = site_with_history(Replacing())
    # The new entry would sort before these, and be removed.
    site.set({f"posts/{number}": {} for number in range(3)})
    response = site.back_end.call("call", name="run", args={"text": "a"})
    assert ("query before you write" in response.get("message", "")) == (field == "created")


def test_a_call_cannot_sort_by_the_details_of_a_new_file() -> None:
    site = site_with_functions(rules=RULES + "file.max_bytes = 100", code=CODE)
    query = ("query", ["posts/*"], {"order_by": "file.size"})
    assert "data" not in run(site, None, ("set", ["posts/1", {}], {}), query)
    upload = ("set", ["posts/1", {"file": {"receipt": "a"}}], {})
    assert "query before you write" in run(site, None, upload, query)["message"]


def test_a_second_merge_still_keeps_the_time_of_the_last_update() -> None:
    site = site_with_a_post()
    before = site.value("posts/1")
    run(
        site,
        None,
        *(("merge", ["posts/1", patch], {}) for patch in ({"updated": "keep"}, {"a": 1})),
    )
    assert site.value("posts/1") == before | {"a": 1}
