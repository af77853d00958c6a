"""A minimal JSON-RPC client over TCP, which sends requests without validating them."""

import json
import secrets
from collections.abc import Callable
from typing import Any

from tests.support.processes.harness import PASSWORD, USER, Process


class Wire:
    """A JSON-RPC session with a database on a real node. Without a token, it logs in as an
    anonymous visitor.

    :ivar heard: the notifications that have been read so far.
    """

    def __init__(self, node: Process, database: str, **login: str) -> None:
        self._lines = node.tcp()
        self._lines.send(b"hello v1\n")
        self.heard: list[Any] = []
        response = self.call("login", database=database, session=secrets.token_hex(16), **login)
        assert "user" in response, response
        self.user: str = response["user"]

    def call(self, method: str, **params: Any) -> Any:
        """Return the result of a request, or its error."""
        request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        self._lines.send(json.dumps(request).encode() + b"\n")
        response = self.read_until(lambda message: "id" in message)
        return response.get("result", response.get("error"))

    def read_until(self, is_last: Callable[[Any], bool]) -> Any:
        """Read messages until one satisfies ``is_last``, and return that message."""
        while True:
            message = json.loads(self._lines.line())
            if "id" not in message:
                self.heard.append(message)
            if is_last(message):
                return message

    def close(self) -> None:
        """Close the connection."""
        self._lines.close()


def create_with_rules(node: Process, name: str, rules: str) -> None:
    """Create a database whose token is ``NAME-token``, and set its rules."""
    node.create(name, f"{name}-token")
    admin = Wire(node, name, user=USER, token=PASSWORD)
    response = admin.call("set_rules", text=rules)
    assert response == {}, response
    admin.close()
