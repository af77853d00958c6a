"""The writes of one transaction have the effect that they would have one by one."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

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
    for method, arguments, options in steps:
        getattr(context, method)(*arguments, **options)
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
    database = site.node.node.catalogue.by_name[b"d"]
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
