"""``context.paginate``, in the function of docs/guide/query-functions.md."""

from base64 import urlsafe_b64decode
from typing import Any

import pytest

from tests.support.documents import ROOT, block
from tests.support.memory_nodes.rules import Site, site_with_functions

GUIDE = ROOT / "docs/guide/query-functions.md"
CODE = block(GUIDE, "python", "Return a page")


def message(at: float, **fields: Any) -> dict[str, Any]:
    return {"at": at, "text": str(at), "author": "ann", **fields}


def chat(code: str = CODE) -> Site:
    site = site_with_functions(rules=block(GUIDE, "toml", "Allow the paging"), code=code)
    site.set({"members/a/signed:ann": True, "members/b/signed:ann": True})
    site.set({f"messages/a/{at}": message(at) for at in range(6)})
    return site


def read(site: Site, room: str = "a", **page: Any) -> Any:
    args = {"room": room, "page": {"size": 2, **page}}
    response = site.visitor("ann").call("read_call", name="history", args=args)
    return response.get("value", response)


def texts(result: Any) -> str:
    return " ".join(item["text"] for item in result["items"])


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ('order_by="at", reverse=True', ["5 4", "3 2", "1 0"]),
        ('order_by="at", where={"author": "ann"}, from_=1', ["1 2", "3 4", "5"]),
        ("type=dict", ["0 1", "2 3", "4 5"]),
    ],
)
def test_pages_follow_each_other_and_are_the_same_when_fixed(
    options: str, expected: list[str]
) -> None:
    site = chat(CODE.replace('order_by="at", reverse=True', options))
    after = ""
    for wanted in expected:
        result = read(site, after=after)
        assert texts(result) == wanted
        assert read(site, after=after, until=result["end"]) == result
        after = result["end"]
    assert after == ""


def test_a_fixed_page_grows_until_it_is_split() -> None:
    site = chat()
    end = read(site)["end"]
    site.set({f"messages/a/{at}": message(at) for at in (6, 7)})
    assert texts(read(site, until=end)) == "7 6 5 4"
    site.set({"messages/a/8": message(8)})
    first = read(site, until=end)
    assert texts(first) == "8 7"
    assert texts(read(site, after=first["end"], until=end)) == "6 5 4"


def test_a_write_runs_only_its_page() -> None:
    site = chat()
    visitor = site.visitor("ann")
    after = ""
    for _ in range(3):
        until = read(site, after=after)["end"]
        args = {"room": "a", "page": {"size": 2, "after": after, "until": until}}
        visitor.call("watch", call={"name": "history", "args": args})
        after = until
    totals = site.node.core.plugin_calls.counters.functions[b"d", "query", "history"]
    for at in range(7):
        before = totals.calls
        site.set({f"messages/a/{at}": message(at, text="edited")})
        assert totals.calls == before + 1


def test_a_cursor_hides_a_row_that_was_filtered_out() -> None:
    site = chat()
    ordinary = read(site)["end"]
    site.set({"messages/a/secret": message(4.5, hidden=True)})
    result = read(site)
    assert (texts(result), len(result["ids"]), result["scanned"]) == ("5", 1, 2)
    assert b"secret" not in urlsafe_b64decode(result["end"])
    assert len(result["end"]) == len(ordinary)


@pytest.mark.parametrize("uses_where", [False, True])
def test_only_where_keeps_a_row_secret_from_a_caller_who_chooses_a_bound(uses_where: bool) -> None:
    code = CODE
    if uses_where:
        diff = block(GUIDE, "diff", "Keep rows secret")
        removed, *added = (line[1:] for line in diff.splitlines())
        code = CODE.replace(removed, "\n".join(added))
    site = chat(code.replace("reverse=True", 'reverse=True, from_=context.get("bound")'))
    site.set({f"messages/a/{at}": message(at, hidden=False) for at in range(6)})

    def probe() -> list[Any]:
        results = []
        for bound in range(7):
            site.set({"bound": bound})
            results.append(read(site))
        return results

    before = probe()
    assert texts(before[0]) == "5 4"
    site.set({"messages/a/secret": message(4.5, hidden=True)})
    assert (probe() == before) == uses_where


@pytest.mark.parametrize("field", ["after", "until"])
def test_a_forged_cursor_and_that_of_another_query_are_refused(field: str) -> None:
    site = chat()
    cursor = read(site)["end"]
    for room, forged in [("b", cursor), ("a", cursor[::-1]), ("a", "ä"), ("a", "="), ("a", "a")]:
        assert read(site, room, **{field: forged})["data"]["reason"] == "unknown_cursor"


def test_a_cursor_cannot_widen_the_bounds_of_the_function() -> None:
    site = chat(CODE.replace("reverse=True", 'reverse=True, to=context.get("newest", 9)'))
    cursor = read(site)["end"]
    site.set({"newest": 1})
    assert texts(read(site, after=cursor)) == "1 0"


def test_items_may_be_pydantic_models() -> None:
    code = CODE.replace("@dataclass\nclass Message:", "class Message(BaseModel):")
    code = code.replace('key, message["text"], author', 'key=key, text=message["text"], author=""')
    assert texts(read(chat("from pydantic import BaseModel\n" + code))) == "5 4"
