"""A fixture that serves a database's clients from a single node, or from a secondary."""

import json
from typing import Any

import pytest

from nuntwist.testing import PASSWORD, USER, Connection, MemoryNode, PageConnection
from tests.support.memory_nodes.signed_tokens import SECRET
from tests.support.memory_sets.memory_set import MemorySet


class Deployment:
    """The database ``d`` with the token ``t`` and a signing key.

    :ivar primary: the node that executes writes.
    :ivar node: the node that clients connect to.
    :ivar admin: a session of the admin on the primary.
    """

    def __init__(self, is_set: bool) -> None:
        self.nodes = MemorySet() if is_set else None
        if self.nodes is None:
            self.primary = self.node = MemoryNode()
        else:
            self.nodes.run(5)
            self.primary = self.nodes.nodes[self.nodes.primary()]
            self.node = self.nodes.nodes[self.nodes.secondaries()[0]]
        self.primary.admin("create-db d t", "use-db d t", f"set-signing-keys keep {SECRET}")
        self.wait()
        self.admin = self.primary.page()
        self.call(self.admin, "login", database="d", token=PASSWORD, user=USER)

    def wait(self, seconds: float = 0.1) -> None:
        """Let time pass; by default enough for replication."""
        self.node.clock.advance(seconds)

    def call(self, page: PageConnection, method: str, /, **params: Any) -> Any:
        """Send a request, and return its result or error, or None if it is still pending."""
        page.send(json.dumps({"id": 0, "method": method, "params": params}))
        self.wait()
        responses = [message for message in page.messages() if "id" in message]
        return responses[0].get("result", responses[0].get("error")) if responses else None

    def set_rules(self, text: str | None) -> None:
        """Set the rules, or remove them."""
        assert self.call(self.admin, "set_rules", text=text) == {}

    def page(self, token: str) -> PageConnection:
        """Return a new JSON-RPC client that is logged in with ``token``."""
        page = self.node.page()
        assert "rights" in (response := self.call(page, "login", database="d", token=token)), (
            response
        )
        return page

    def http(self, method: str, path: str, token: str, body: Any = None) -> bytes:
        """Send an HTTP request to a path below ``/v1/db/d/``, and return the raw response."""
        text = b"" if body is None else json.dumps(body).encode()
        head = (
            f"{method} /v1/db/d/{path} HTTP/1.1\r\nHost: localhost:3013\r\n"
            f"Authorization: Bearer {token}\r\nContent-Type: application/json\r\n"
            f"Content-Length: {len(text)}\r\n\r\n"
        )
        connection = Connection(self.node, self.node.site)
        connection.deliver(head.encode() + text)
        self.wait()
        response = connection.taken()
        connection.close()
        return response


@pytest.fixture(params=["alone", "secondary"])
def deployment(request: pytest.FixtureRequest) -> Deployment:
    return Deployment(request.param == "secondary")
