"""A visitor's value is measured before decoding, and uses up the upload limit even if refused."""

from typing import Any

import pytest

from nuntwist.core.operations.writes import write_calls, write_kinds
from nuntwist.core.operations.writes.writer import Writer
from nuntwist.testing import PageConnection
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.rules import Site, refused, token_of
from tests.support.memory_sets.deployments import Deployment
from tests.support.memory_sets.deployments import deployment as deployment

RULES = """
auth.upload = "200KiB/minute"
[keys."small/{id}"]
read = "anyone"
write = "anyone"
publish = "anyone"
max_bytes = 50
[keys."large/{id}"]
read = "anyone"
write = "anyone"
publish = "anyone"
schema.type = "object"
"""
PATCH: dict[str, Any] = {str(number): {} for number in range(30_000)}


@pytest.fixture
def ann(deployment: Deployment) -> PageConnection:
    deployment.set_rules(RULES)
    page = deployment.page(token_of("ann"))
    for key in ("small/1", "large/1"):
        assert "version" in deployment.call(page, "set", key=key, value={})
    return page


@pytest.fixture
def decoded(ann: PageConnection, monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """A list that records the key of each value that the node decodes from now on."""
    keys, given_text = [], write_kinds.given_text

    def record(write: Any) -> bytes:
        keys.append(write.key)
        return given_text(write)

    for module in (write_kinds, write_calls):
        monkeypatch.setattr(module, "given_text", record)
    return keys


@pytest.mark.parametrize("method", ["set", "merge", "publish", "transaction", "PUT", "PATCH"])
def test_a_long_value_is_not_decoded_and_uses_up_the_upload(
    deployment: Deployment, ann: PageConnection, decoded: list[bytes], method: str
) -> None:
    write = {"key": "small/1", "value": PATCH}
    if method.isupper():
        assert b" 413 " in deployment.http(method, "keys/small/1", token_of("ann"), PATCH)
    elif method == "transaction":
        operations = [{"key": "small/2", "value": 1}, {"op": "merge", **write}]
        response = deployment.call(ann, method, operations=operations)
        assert (kind(response), response["data"]["index"]) == ("too_large", 1)
    else:
        assert kind(deployment.call(ann, method, **write)) == "too_large"
    for next_method in ("set", "publish"):
        response = deployment.call(ann, next_method, key="large/1", value={"a": "a" * 5_000})
        assert kind(response) == "rate_limited"
    assert decoded == []
    deployment.wait(response["data"]["retry_after_ms"] / 1000)
    assert "version" in deployment.call(ann, "set", key="large/1", value={"a": "a" * 5_000})
    assert decoded == [b"large/1"]


@pytest.mark.parametrize("method", ["set", "publish"])
def test_invalid_values_are_decoded_only_until_the_upload_limit_is_reached(
    deployment: Deployment, ann: PageConnection, decoded: list[bytes], method: str
) -> None:
    kinds = [kind(deployment.call(ann, method, key="large/1", value="a" * 60_000)) for _ in "12345"]
    assert (kinds, len(decoded)) == (["invalid"] * 3 + ["rate_limited"] * 2, 3)


@pytest.mark.parametrize(
    ("held", "sent", "outcome", "charge"),
    [
        (7_000, 1, "version", 7_000 / 16),
        (7_000, 1_000, "version", 1_000),
        (65_500, 100, "too_large", 65_500 / 16),
    ],
)
def test_a_merge_counts_what_it_sends_but_at_least_a_sixteenth_of_the_value(
    held: int, sent: int, outcome: str, charge: float
) -> None:
    site = Site(RULES.replace('schema.type = "object"', 'rate = "1000/second"'))
    ann = site.visitor("ann")
    assert "version" in ann.call("set", key="large/1", value={"a": "a" * held})
    responses = [ann.call("merge", key="large/1", value={"b": "b" * sent}) for _ in range(500)]
    outcomes = ["version" if "version" in response else kind(response) for response in responses]
    assert set(outcomes) == {outcome, "rate_limited"}
    assert outcomes.count(outcome) == pytest.approx((200 * 1024 - held) / charge, rel=0.05)


def test_escapes_white_space_and_removals_do_not_count_against_max_bytes(
    deployment: Deployment, ann: PageConnection
) -> None:
    for value in ('"%s"' % ("\\u0041" * 50), "[%s1]" % (" " * 1_000)):
        ann.send('{"id":1,"method":"set","params":{"key":"small/2","value":' + value + "}}")
        deployment.wait()
        assert "result" in ann.messages()[0]
    fields = [str(number) for number in range(500)]
    deployment.call(deployment.admin, "set", key="small/1", value=dict.fromkeys(fields, 1))
    assert "version" in deployment.call(ann, "merge", key="small/1", value=dict.fromkeys(fields))


def test_the_patches_of_a_transaction_are_measured_together(
    deployment: Deployment, ann: PageConnection, decoded: list[bytes]
) -> None:
    deployment.call(deployment.admin, "set", key="large/2", value={})
    patch: dict[str, Any] = {str(number): {} for number in range(3_000)}
    merges = [{"op": "merge", "key": f"large/{number}", "value": patch} for number in (1, 2)]
    assert kind(deployment.call(ann, "transaction", operations=merges)) == "too_large"
    assert decoded == [b"large/2"]
    assert "version" in deployment.call(ann, "transaction", operations=merges[:1])


def test_a_long_transaction_beyond_the_rate_is_not_even_authorised(
    deployment: Deployment, ann: PageConnection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(Writer, "authorise")
    operations = [{"key": f"small/{number}", "value": 1} for number in range(1_000)]
    response = deployment.call(ann, "transaction", operations=operations)
    assert refused(response) == ("too_large", "small/{id}", "write")


def test_a_huge_key_is_refused_before_its_characters_are_checked(
    deployment: Deployment, ann: PageConnection
) -> None:
    response = deployment.call(ann, "set", key="small/" + "a" * 5_000 + " ", value=1)
    assert refused(response) == ("forbidden", None, "write")
