"""Counters that reset, the time of expiry, and the recipes of the guide to TTLs."""

import doctest
from typing import Any

import pytest

from nuntwist.app import App, Context, QueryContext
from nuntwist.client import Conflict
from nuntwist.testing import MemoryNode
from tests.support.documents import ROOT, blocks
from tests.support.memory_nodes.memory_client import MemoryDatabase

GUIDE = ROOT / "docs/guide/expiry.md"


def started(*plugins: App) -> tuple[MemoryNode, Any]:
    node = MemoryNode(plugins=list(plugins))
    node.admin("create-db board tok")
    return node, MemoryDatabase(node)


@pytest.fixture
def guide() -> dict[str, Any]:
    names: dict[str, Any] = {}
    source = "\n".join(blocks(GUIDE, "python")).replace("App()", "App(database='board')")
    exec(compile(source, "guide", "exec", dont_inherit=True), names)
    names["node"], names["db"] = started(names["app"])
    return names


def test_the_guide_shows_what_its_examples_return(guide: dict[str, Any]) -> None:
    text = "\n".join(blocks(GUIDE, "pycon"))
    examples = doctest.DocTestParser().get_doctest(text, guide, "guide", None, 0)
    assert doctest.DocTestRunner().run(examples) == (0, text.count(">>>"))


def test_the_counters_of_the_guide_reset_while_attempts_continue(guide: dict[str, Any]) -> None:
    db = guide["db"]
    for expected in [True, True, True, False, False, False] * 2:
        assert guide["is_allowed"](db, "ada") == expected
        assert (db.call("guess", {"code": "1"}) != "wait") == expected
        guide["node"].clock.advance(11)


def test_an_expired_lock_of_the_guide_neither_writes_nor_releases(guide: dict[str, Any]) -> None:
    db = guide["db"]
    with guide["lock"](db, "lock") as still_locked:
        with pytest.raises(Conflict), guide["lock"](db, "lock"):
            pass
        guide["node"].clock.advance(31)
        db.set("lock", "other", if_exists=False)
        with pytest.raises(Conflict):
            db.transaction([still_locked, {"key": "report", "value": 1}])
    assert db.query("*") == {"lock": "other"}


def test_other_writes_renew_the_ttl() -> None:
    _, db = started()
    db.set_many({"set": 1, "merge": {}, "update": 1, "increment": 1}, ttl_ms=1_000)
    db.set("set", 2, ttl_ms=9_000, keep_ttl=True)
    db.merge("merge", {}, ttl_ms=9_000, keep_ttl=True)
    db.update("update", lambda count: count + 1, ttl_ms=9_000)
    db.increment("increment", ttl_ms=9_000)
    left = [db.expires_at(key) - db.now() for key in db.query("*")]
    assert left == pytest.approx([9_000] * 4, abs=100)


def test_an_increment_with_keep_ttl_starts_the_ttl_of_a_permanent_key_once() -> None:
    _, db = started()
    db.set("n", 0)
    for ttl_ms in (5_000, 9_000, 1_000):
        db.transaction([{"op": "increment", "key": "n", "ttl_ms": ttl_ms, "keep_ttl": True}])
        assert db.expires_at("n") - db.now() == pytest.approx(5_000, abs=100)


def test_a_function_reads_the_expiry_after_its_own_writes() -> None:
    app = App(database="board")

    @app.transaction
    def rewrite(context: Context) -> list[int | None]:
        context.set("kept", 2, keep_ttl=True)
        context.set("renewed", 2, ttl_ms=9_000)
        context.set("cleared", 2)
        context.remove("removed")
        return [context.expires_at(key) for key in keys]

    @app.query
    def expiry(context: QueryContext) -> int | None:
        return context.expires_at("renewed")

    keys = ["untouched", "kept", "renewed", "cleared", "removed"]
    _, db = started(app)
    db.set_many(dict.fromkeys(keys, 1), ttl_ms=5_000)
    results = db.watch_call("expiry")
    before = next(results).value
    assert db.call("rewrite") == [db.expires_at(key) for key in keys]
    assert next(results).value == db.expires_at("renewed") > before


def test_a_function_reads_no_expiry_for_a_permanent_key() -> None:
    app = App(database="board")

    @app.query
    def expiry(context: QueryContext) -> int | None:
        return context.expires_at("permanent")

    _, db = started(app)
    db.set("permanent", 1)
    assert db.read_call("expiry") is None


def test_an_ephemeral_counter_keeps_its_first_expiry_across_an_outage() -> None:
    _, db = started()
    db.increment("n", ttl_ms=60_000, keep_ttl=True, ephemeral=True)
    expiry = db.expires_at("n")
    db.driver.cut()
    db.driver.run(20.0)
    db.driver.is_cut = False
    assert db.get("n", timeout=30) == 1
    assert db.expires_at("n") == pytest.approx(expiry, abs=500)
