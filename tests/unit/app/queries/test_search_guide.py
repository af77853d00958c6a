"""The recipes for search in docs/guide/query-functions.md, run on an in-memory node."""

from typing import Any

from tests.support.documents import ROOT, block
from tests.support.memory_nodes.rules import Site, site_with_functions

GUIDE = ROOT / "docs/guide/query-functions.md"
SCAN = block(GUIDE, "python", "Scan the values")
WORDS = block(GUIDE, "python", "Or store the words")
RULES = block(GUIDE, "toml", "Allow the search")
TEXTS = ["Green tea, please", "A teapot", "Coffee"]


def search(site: Site, text: str) -> Any:
    response = site.visitor("ann").call(
        "read_call", name="search", args={"forum": "f", "text": text}
    )
    return response["value"]


def test_the_scan_finds_parts_of_words() -> None:
    site = site_with_functions(rules=RULES, code=SCAN)
    site.set({f"posts/f/{number}": {"text": text} for number, text in enumerate(TEXTS)})
    assert search(site, "TEA") == TEXTS[:2]


def test_the_array_finds_whole_words() -> None:
    site = site_with_functions(rules=RULES, code=WORDS)
    too_many_words = " ".join(map(str, range(300)))
    for text in (*TEXTS, too_many_words):
        site.back_end.call("call", name="add_post", args={"forum": "f", "text": text})
    assert search(site, "TEA") == TEXTS[:1]
