"""The writer's own checks: limits at their exact bounds, reserved keys, and replaced values."""

from unittest.mock import patch

import pytest

from nuntwist.base.limits import Limits
from nuntwist.core.operations.writes.plan import Author
from nuntwist.core.operations.writes.writer import MAX_TTL
from nuntwist.core.protocol.calls.requests import MAX_WRITES, Write
from nuntwist.model.access.policy import UNRESTRICTED, Principal
from nuntwist.model.access.rules import value_checks
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.memory_nodes.plugins import Validator
from tests.support.memory_nodes.rules import Site


def start(**limits: int) -> tuple[MemoryNode, PageConnection]:
    node = MemoryNode(limits=Limits(**limits))
    node.admin("create-db d t")
    return node, node.page("d", "t")


def test_a_key_above_the_limit_cannot_be_created() -> None:
    _, page = start(key=20)
    assert "version" in page.call("set", key="k" * 20, value={})
    assert "key too long" in page.call("set", key="k" * 21, value={})["message"]
    assert "message" not in page.call("remove", key="k" * 21)


@pytest.mark.parametrize(
    ("ttl_ms", "is_valid"), [(0, False), (1, True), (MAX_TTL, True), (MAX_TTL + 1, False)]
)
def test_the_bounds_of_a_ttl(ttl_ms: int, is_valid: bool) -> None:
    _, page = start()
    assert ("version" in page.call("set", key="a", value=1, ttl_ms=ttl_ms)) is is_valid


def test_an_ephemeral_key_needs_a_session() -> None:
    _, page = start()
    assert "needs a session" in page.call("set", key="a", value=1, ephemeral=True)["message"]


def test_a_transaction_has_a_bounded_number_of_distinct_keys() -> None:
    _, page = start()
    writes = [{"key": f"k{number}", "value": 1} for number in range(MAX_WRITES + 1)]
    assert "message" in page.call("transaction", operations=writes)
    assert "version" in page.call("transaction", operations=writes[1:])
    assert page.call("transaction", operations=writes[:1] * 2)["data"]["index"] == 1


def test_merges_read_and_produce_values_of_bounded_size() -> None:
    _, page = start(max_message_bytes=1_000)
    for key in "ab":
        page.call("set", key=key, value={"x": "x" * 592})
    merges = [{"op": "merge", "key": key, "value": {}} for key in "ab"]
    assert "to merge into" in page.call("transaction", operations=merges)["message"]
    assert "value too long" in page.call("merge", key="a", value={"y": "y" * 394})["message"]
    assert "version" in page.call("merge", key="a", value={"y": "y" * 393})
    assert "version" in page.call("merge", key="a", value={})


def test_the_token_can_be_changed_but_not_removed() -> None:
    node, _ = start()
    admin = node.admin("use-db d t")
    assert "cannot be removed" in admin.ask("remove $$token")
    assert admin.ask("set $$token u") == "ok \n"


def test_the_json_dialect_can_remove_but_not_set_a_classic_key_with_a_dollar() -> None:
    node, page = start()
    node.admin("use-db d t", "set $x 1")
    assert "belong to the server" in page.call("merge", key="$x", value={})["message"]
    assert "version" in page.call("remove", key="$x")


def test_the_rules_check_a_value_that_a_validator_has_replaced() -> None:
    node = MemoryNode(
        plugins=[Validator(lambda write: write.replace(2 * write.new), patterns=["n"])]
    )
    page = Site(
        '[keys.n]\nwrite = "anyone"\nschema = { type = "integer", maximum = 9 }', node
    ).visitor("ann")
    assert "version" in page.call("set", key="n", value=4)
    assert page.call("set", key="n", value=5)["data"]["kind"] == "invalid"


def test_a_write_that_exceeds_the_remaining_memory_is_refused_and_counted() -> None:
    node, page = start()
    page.call("set", key="a", value={})
    memory = node.core.catalogue.memory
    memory.room = memory.reserved + 5_000
    assert "memory" in page.call("merge", key="a", value={"x": "x" * 9_000})["message"]
    assert node.core.counters.memory_refusals == 1
    assert "version" in page.call("merge", key="a", value={})


def test_the_node_itself_can_write_when_the_memory_is_full() -> None:
    node, page = start()
    catalogue = node.core.catalogue
    catalogue.memory.room = 0
    node.core.writer.write_unchecked(catalogue.by_name[b"d"], b"a", b"1")
    assert page.call("get", key="a")["value"] == 1


@pytest.mark.parametrize("may_read", [False, True])
def test_only_a_visitor_who_may_read_a_key_gets_the_version_of_its_removal(may_read: bool) -> None:
    site = Site('[keys.a]\nwrite = "anyone"\n' + ('read = "anyone"' if may_read else ""))
    page = site.visitor("ann")
    assert page.call("set", key="a", value=1)["version"]
    assert bool(page.call("remove", key="a").get("version")) is may_read


def test_a_value_that_no_validator_has_replaced_is_checked_only_once() -> None:
    page = Site('[keys.n]\nwrite = "anyone"\nread = "anyone"').visitor("ann")
    with patch.object(value_checks, "check", wraps=value_checks.check) as check:
        page.call("increment", key="n")
    assert check.call_count == 1


def test_a_trusted_write_for_a_visitor_has_no_rate_limit_once_the_rules_are_removed() -> None:
    node, page = start()
    author = Author(Principal(b"ann", rules=b"removed"), UNRESTRICTED)
    node.core.writer.write(
        author, node.core.catalogue.by_name[b"d"], [Write("json", "set", b"a", b"1")]
    )
    assert page.call("get", key="a")["value"] == 1


def test_a_small_request_is_checked_for_its_rights_before_its_rate() -> None:
    page = Site('[keys.n]\nread = "anyone"\ncreate = "anyone"\nrate = "1/hour"').visitor("ann")
    assert "version" in page.call("increment", key="n")
    assert page.call("increment", key="n")["data"]["kind"] == "forbidden"
