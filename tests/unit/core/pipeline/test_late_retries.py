"""A write runs at most once, and never after a refusal, however late a copy of it arrives."""

from typing import Any

import pytest

from nuntwist.base.limits import Limits
from nuntwist.core.pipeline import idempotency, response_eviction
from nuntwist.model import expired_responses
from nuntwist.model.database import RESTORED
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.json_node import node as node
from tests.support.memory_nodes.rules import Site

UNKNOWN = "outcome_unknown"
RULES = '[keys.n]\nread = "anyone"\nwrite = "anyone"'

before_and_after_expiry = pytest.mark.parametrize("minutes", [0, 45, 120])


def wait(node: MemoryNode, minutes: int) -> None:
    node.clock.advance(minutes * 60)
    node.settle()


def write(node: MemoryNode, sessions: str) -> None:
    for name in sessions:
        node.page("board", session=name).call("increment", key="n", once=1)


def write_as(site: Site, user: str, sessions: int) -> None:
    for number in range(sessions):
        page = site.visitor(user, session=str(number))
        assert "version" in page.call("increment", key="n", once=1)
        page.close()


def retry_token(node: MemoryNode, database: str = "board", token: str = "tok") -> str:
    return str(node.page().call("login", database=database, token=token)["retry_token"])


def retry(page: PageConnection, token: str, once: int = 1) -> Any:
    """Retry an increment; return the new value, or the kind of the error."""
    result = page.call("increment", key="n", once=once, again=True, retry_token=token)
    return result.get("value") or kind(result)


@before_and_after_expiry
def test_only_a_write_that_never_arrived_is_applied(node: MemoryNode, minutes: int) -> None:
    token = retry_token(node)
    write(node, "a")
    wait(node, minutes)
    page = node.page("board", session="a")
    assert retry(page, token) == (1 if minutes < 60 else UNKNOWN)
    assert retry(page, token, once=2) == 2
    assert retry(node.page("board", session="new"), token) == 3


def test_a_misplaced_or_malformed_retry_token_is_refused(node: MemoryNode) -> None:
    page = node.page("board", session="a")
    assert kind(page.call("increment", key="n", once=1, retry_token="1-1")) == "invalid"
    assert retry(page, "\n", once=2) == "invalid"


def test_a_retry_without_a_login_is_not_reported_as_refused(node: MemoryNode) -> None:
    assert retry(node.page(), "") == UNKNOWN


@before_and_after_expiry
def test_an_eviction_affects_only_the_writes_that_have_run(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch, minutes: int
) -> None:
    monkeypatch.setattr(response_eviction, "MAX_SESSIONS", 2)
    token = retry_token(node)
    write(node, "abc")
    wait(node, minutes)
    assert retry(node.page("board", session="a"), token) == UNKNOWN
    assert retry(node.page("board", session="lost"), token) == 4


@before_and_after_expiry
def test_the_evictions_of_a_visitor_affect_no_other_user(
    monkeypatch: pytest.MonkeyPatch, minutes: int
) -> None:
    monkeypatch.setattr(response_eviction, "OF_VISITOR", 2)
    monkeypatch.setattr(expired_responses, "CHUNK_RECORDS", 4)
    monkeypatch.setattr(expired_responses, "FULL_CHUNKS", 1)
    site = Site(RULES)
    token = retry_token(site.node, "d", "t")
    write_as(site, "ann", 30)
    later_token = retry_token(site.node, "d", "t")
    wait(site.node, minutes)
    assert retry(site.visitor("ann", session="0"), token) == UNKNOWN
    assert retry(site.visitor("bob", session="0"), token) == 31
    assert retry(site.visitor("ann", session="lost"), later_token) == 32


def test_a_position_after_a_flood_of_sessions_renews_an_old_token(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(response_eviction, "MAX_SESSIONS", 2)
    monkeypatch.setattr(expired_responses, "CHUNK_RECORDS", 1)
    monkeypatch.setattr(expired_responses, "FULL_CHUNKS", 1)
    token = retry_token(node)
    tab = node.page("board", session="tab")
    write(node, "abcdefgh")
    index = tab.call("watch", patterns=[])["position"].split("-")[1]
    renewed = f"{index}-{token.split('-')[1]}"
    assert retry(node.page("board", session="tab"), token) == UNKNOWN
    assert retry(node.page("board", session="tab"), renewed) == 9
    write(node, "ijklmnop")
    assert retry(node.page("board", session="tab"), renewed) == UNKNOWN


def test_a_first_attempt_from_before_a_horizon_needs_a_new_login(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(response_eviction, "OF_VISITOR", 2)
    site = Site(RULES)
    idle = site.visitor("ann", session="idle")
    write_as(site, "ann", 3)
    late = idle.call("increment", key="n", once=1, session="0")
    assert late["data"] == {"kind": "unavailable", "retry": True}
    assert site.visitor("ann", session="idle").call("increment", key="n", once=1)["value"] == 4


@before_and_after_expiry
def test_a_restore_affects_only_earlier_writes(node: MemoryNode, minutes: int) -> None:
    token = retry_token(node)
    write(node, "a")
    archive = backup(node, "board")
    assert restore(node.admin("drop-db board"), archive)[-1] == "ok "
    later_token = retry_token(node)
    wait(node, minutes)
    assert retry(node.page("board", session="a"), token) == UNKNOWN
    assert retry(node.page("board", session="later"), later_token) == 2


def test_the_mark_of_an_eviction_by_release_2_2_is_no_restore(node: MemoryNode) -> None:
    token = retry_token(node)
    database = node.core.catalogue.by_name[b"board"]
    node.core.pipeline.state.set_coalesced(database, RESTORED, b"0")
    assert retry(node.page("board", session="a"), token) == 1


def test_the_log_index_of_another_server_is_not_trusted(node: MemoryNode) -> None:
    write(node, "abcde")
    token = retry_token(node)
    write(node, "f")
    other = MemoryNode()
    wait(other, 1)
    restore(other.admin(), backup(node, "board"))
    write(other, "ghijklmnop")
    assert retry(other.page("board", session="f"), token) == UNKNOWN


def test_a_write_whose_record_was_removed_does_not_run_again(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(expired_responses, "CHUNK_RECORDS", 1)
    monkeypatch.setattr(expired_responses, "FULL_CHUNKS", 1)
    tokens = {}
    for name in "abc":
        tokens[name] = retry_token(node)
        write(node, name)
        wait(node, 120)
    assert retry(node.page("board", session="a"), tokens["a"]) == UNKNOWN
    assert retry(node.page("board", session="a"), "") == UNKNOWN
    assert retry(node.page("board", session="later"), tokens["c"]) == 4
    assert retry(node.page("board", session="b"), tokens["b"], once=2) == 5


@before_and_after_expiry
def test_a_table_that_release_1_4_has_filled_may_lack_sessions(
    monkeypatch: pytest.MonkeyPatch, minutes: int
) -> None:
    site = Site(RULES)
    token = retry_token(site.node, "d", "t")
    write_as(site, "bob", 16)
    monkeypatch.setattr(idempotency, "RESPONSES_VERSION", 0)
    write_as(site, "ann", 16)
    wait(site.node, minutes)
    assert retry(site.visitor("ann", session="evicted"), token) == UNKNOWN
    assert retry(site.visitor("bob", session="lost"), token) == 33


@pytest.mark.parametrize("attempts", [[True], [False, True]])
def test_the_refusal_of_a_retry_survives_a_failover(attempts: list[bool]) -> None:
    site = Site(RULES)
    page = site.visitor("ann", session="s")
    update = {"key": "n", "value": 9, "if_exists": True, "once": 1}
    for again in attempts:
        refusal = kind(page.call("set", **update, again=again))
    write_as(site, "bob", 1)
    site.node.core.response_expiry.become_primary()
    assert kind(page.call("set", **update)) == refusal


def test_beyond_a_rate_a_refused_retry_is_postponed_and_not_logged() -> None:
    site = Site(RULES)
    page = site.visitor("ann", session="s")
    forbidden = {"key": "other", "value": 1, "again": True}
    kinds = [kind(page.call("set", **forbidden, once=once)) for once in range(1, 65)]
    refused = kinds.count("forbidden")
    assert 10 < refused < 60
    assert set(kinds[refused:]) == {"rate_limited"}
    index = site.node.core.journal.index
    postponed = page.call("set", **forbidden, once=refused + 1)["data"]
    assert postponed["retry"]
    assert site.node.core.journal.index == index
    site.node.clock.advance(postponed["retry_after_ms"] / 1000)
    assert kind(page.call("set", **forbidden, once=refused + 1)) == "forbidden"


def test_sessions_use_only_a_share_of_the_memory() -> None:
    limit = 1 << 20
    node = MemoryNode(limits=Limits(memory=limit))
    node.admin("create-db board tok", "create-db idle tok")
    token = retry_token(node)
    for number in range(2_000):
        page = node.page("board" if number > 150 else "idle", session=str(number))
        page.call("increment", key="n", once=1)
        page.close()
    assert node.core.catalogue.memory.used < 0.14 * limit
    assert "version" in node.page("board").call("set", key="large", value="x" * (limit // 2))
    assert retry(node.page("board", session="151"), token) == UNKNOWN
    assert retry(node.page("board", session="1990"), token) == 1_840


def test_a_session_with_saved_responses_writes_on_after_others_were_evicted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(response_eviction, "OF_VISITOR", 2)
    site = Site(RULES)
    busy = site.visitor("ann", session="busy")
    for once in range(1, 6):
        assert busy.call("increment", key="n", once=once)["value"] == 2 * once - 1
        other = site.visitor("ann", session=str(once))
        other.call("increment", key="n", once=1)
        other.close()
