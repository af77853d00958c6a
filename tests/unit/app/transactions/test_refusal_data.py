"""The data of a refusal reaches each kind of caller, and a function sees its caller's claims."""

import json
from typing import Any

import pytest

from nuntwist.app import App, Context, Refused
from nuntwist.client.errors import Conflict
from nuntwist.core.operations.refused import MAX_DATA
from nuntwist.core.pipeline.saved_responses import decode_responses
from nuntwist.errors import Error, UsageError
from nuntwist.plugins import Command
from nuntwist.testing import PASSWORD, USER, MemoryNode, PageConnection, client_frame
from tests.support.memory_nodes.memory_client import MemoryDatabase
from tests.support.memory_nodes.plugins import Commands, Validator, node_with, result, set_with
from tests.support.memory_nodes.signed_tokens import SECRET, signed
from tests.support.memory_sets.memory_set import MemorySet

DATA = {"code": "taken", "free": ["é\n", {"kind": 1.5}], "owner": None}
EXPECTED = {"kind": "conflict", **DATA}
RULES = """
[auth]
claims = ["email", "absent"]
[functions.rename]
call = "anyone"
rate = "1000/minute"
[functions.claims]
call = "anyone"
"""


def refuse(*_: object) -> None:
    raise Refused("This name is taken.", "conflict", data=DATA)


def make_app(database: str = "d") -> App:
    app = App(database)

    @app.transaction
    def rename(context: Context) -> None:
        refuse()

    @app.transaction
    def claims(context: Context) -> Any:
        context.set("asked", context.now)
        return context.claims

    return app


def test_a_retry_gets_the_data_from_another_primary() -> None:
    nodes = set_with(lambda me: [make_app()])
    for is_retry in (False, True):
        page = nodes.nodes[nodes.secondaries()[0]].page("d", session="secret")
        page.call("call", name="rename", once=1, again=is_retry)
        nodes.run(0.1)
        assert [message["error"]["data"] for message in page.messages()] == [EXPECTED]
        nodes.kill(nodes.primary())
        nodes.run(5)


def test_rest_has_the_data_in_its_response() -> None:
    headers = (b"Authorization: Bearer tok", b"Content-Type: application/json")
    node = node_with(make_app())
    _, response = node.request(b"POST", '{"name":"rename"}', b"/v1/db/d/call", *headers)
    assert EXPECTED.items() < json.loads(response).items()


def test_the_python_client_has_the_data() -> None:
    node = MemoryNode(plugins=[make_app("board")])
    node.admin("create-db board tok")
    with pytest.raises(Conflict) as raised:
        MemoryDatabase(node).call("rename")
    assert raised.value.data == EXPECTED


@pytest.mark.parametrize(
    "data",
    [{"kind": "a"}, {"retry": True}, {"retry_after_ms": 1}, {"status": 200}, {"a": "é" * 512}, [1]],
)
def test_reserved_fields_and_long_data_are_refused(data: Any) -> None:
    with pytest.raises(ValueError, match="the data of Refused"):
        Refused("No.", data=data)


@pytest.mark.parametrize(
    "value", [object(), float("nan"), "\ud800"], ids=["object", "nan", "surrogate"]
)
def test_data_that_is_not_json_is_explained(value: object) -> None:
    with pytest.raises(UsageError, match="the data of Refused is not a JSON value"):
        Refused("No.", data={"a": value})


def test_data_at_the_size_limit_and_empty_data_are_accepted() -> None:
    assert len(Refused("No.", data={"a": "x" * (MAX_DATA - 8)}).error.data) == MAX_DATA
    assert Refused("No.", data={}).error == Refused("No.").error


def test_validators_and_commands_can_attach_data_to_a_refusal() -> None:
    page = node_with(Validator(refuse), Commands(Command("claim", refuse, "w", ""))).page("d")
    assert page.call("claim", key="a")["data"] == EXPECTED
    response = page.call("transaction", operations=[{"key": "a", "value": 1}])
    assert response["data"] == {**EXPECTED, "index": 0}


def test_code_inside_the_node_has_the_data() -> None:
    node = node_with(make_app())
    with pytest.raises(Conflict) as raised:
        result(node.clock, node.database("d").call("rename"))
    assert raised.value.data == EXPECTED


def visitor_of_a_secondary() -> tuple[MemorySet, PageConnection]:
    nodes = set_with(lambda me: [make_app()])
    primary = nodes.nodes[nodes.primary()]
    primary.admin("use-db d tok", f"set-signing-keys keep {SECRET}")
    nodes.run(0.1)
    primary.page("d", PASSWORD, user=USER).call("set_rules", text=RULES)
    nodes.run(0.1)
    token = signed(sub="ann", permissions=None, exp=1_767_312_000, email="a@example.com", age=3)
    page = nodes.nodes[nodes.secondaries()[0]].page("d", token)
    nodes.run(0.1)
    page.messages()
    return nodes, page


def test_a_forwarded_call_has_the_claims_that_the_rules_list() -> None:
    nodes, page = visitor_of_a_secondary()
    page.call("call", name="claims")
    nodes.run(0.1)
    assert page.messages()[0]["result"] == {"value": {"email": "a@example.com"}}
    assert node_with(make_app()).page("d").call("call", name="claims") == {"value": {}}


def test_the_primary_saves_a_limited_amount_of_data_for_a_secondary(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("nuntwist.cluster.forwarding.executor.SAVED_REFUSAL_BYTES", 200)
    nodes, page = visitor_of_a_secondary()
    requests = [
        {"jsonrpc": "2.0", "id": number, "method": "call", "params": {"name": name}}
        for number, name in enumerate(["claims", *["rename"] * 12])
    ]
    page.deliver(b"".join(client_frame(json.dumps(request).encode()) for request in requests))
    nodes.run(0.1)
    assert [message["error"]["data"] for message in page.messages()[1:]] == [EXPECTED] * 12
    table = nodes.nodes[nodes.primary()].node.core.catalogue.admin
    saved = [decode_responses(table.value(key) or b"") for key in table.response_sizes]
    results = [
        one for stored in saved for number in stored.responses for one in stored.results(number)
    ]
    has_data = [bool(result.data) for result in results if isinstance(result, Error)]
    assert has_data == [True] * 2 + [False] * 10
