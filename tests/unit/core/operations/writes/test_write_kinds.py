"""A new kind of write needs only one entry in ``KINDS`` and one in the classic command table."""

import json

import pytest

from nuntwist.core.operations.writes.write_kinds import KINDS, WriteKind, given_text
from nuntwist.core.protocol.calls.requests import Write
from nuntwist.core.protocol.classic.commands import BY_WORD, write
from nuntwist.model.access.policy import Action
from nuntwist.testing import Connection
from tests.support.memory_sets.forwarding_set import at, formed, responses
from tests.support.memory_sets.memory_set import MemorySet


def append(held: bytes | None, change: Write) -> bytes:
    return (held or b"") + given_text(change)


def post(nodes: MemorySet, me: int, method: str, **params: object) -> int:
    """Call a method over REST, and return the status."""
    connection, body = Connection(nodes.nodes[me], nodes.nodes[me].site), json.dumps(params)
    connection.deliver(
        f"POST /v1/db/d/{method} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer t\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
    )
    nodes.run(0.1)
    return int(connection.taken().split()[1])


@pytest.mark.parametrize("me", [1, 2], ids=["primary", "secondary"])
def test_two_table_entries_add_a_kind_of_write_to_every_dialect(
    me: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(KINDS, "append", WriteKind(Action.WRITE, append, "Appends text."))
    monkeypatch.setitem(BY_WORD, b"append", write("append KEY VALUE...", "append", "Appends text."))
    nodes = formed()
    nodes.nodes[1].admin("use-db d t", "set-permissions all rw open|r closed")
    nodes.run(0.1)
    line, page = at(nodes, me), nodes.nodes[me].page("d", "t")

    def call(method: str, **params: object) -> int:
        page.send(json.dumps({"id": 1, "method": method, "params": params}))
        nodes.run(0.1)
        (response,) = page.messages()
        return int(response["error"]["code"]) if "error" in response else 200

    denied = "permission denied\nerror permission denied\n \n"
    for key, text, status in (("open", "ok \n", 200), ("closed", denied, 403)):
        assert responses(nodes, line, f"append {key} a") == text
        assert call("append", key=key, value="b") == status
        operations = [{"op": "append", "key": key, "value": "c"}]
        assert call("transaction", operations=operations) == status
        assert post(nodes, me, "append", key=key, value="d") == status
        assert post(nodes, me, "transaction", operations=operations) == status
    assert call("append", key="open", value="e", if_exists=False) == 409
    for node in nodes.ids:
        assert at(nodes, node).ask("get open\nget closed") == (
            "value abcdc\nok \nvalue <Empty>\nok \n"
        )
