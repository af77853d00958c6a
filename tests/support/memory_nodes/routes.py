"""A node with the routes of an application, and a client that requests them."""

from typing import Any

from nuntwist.app import App, Response
from nuntwist.net.proxy import TrustedProxies
from nuntwist.testing import Connection, MemoryNode


def start(app: App, **options: Any) -> MemoryNode:
    node = MemoryNode(plugins=[app], **options)
    node.policy.trusted = TrustedProxies(["192.168.1.1"])
    node.admin("create-db shop tok")
    node.clock.advance(1)
    return node


def user_app() -> App:
    """Return an application of the database ``site``, whose route reports who has requested it."""
    app = App("site")
    declare = app.route("/me", methods=["POST"])
    declare(lambda db, request: Response(json={"user": request.user, **request.headers}))
    return app


class Client(Connection):
    """A client behind a proxy that sends one request."""

    def __init__(
        self, node: MemoryNode, line: str, body: bytes = b"", *headers: str, address: int = 1
    ) -> None:
        super().__init__(node, node.site)
        lines = [f"{line} HTTP/1.1", "Host: a.example", f"X-Forwarded-For: 203.0.113.{address}"]
        lines += [f"Content-Length: {len(body)}", *headers]
        self.deliver("\r\n".join([*lines, "", ""]).encode() + body)

    @property
    def status(self) -> int | None:
        response = self.transport.value()
        return int(response.split()[1]) if response else None

    def wait(self) -> tuple[int | None, str, bytes]:
        self.node.run_threads(until=lambda: self.status)
        head, _, body = self.transport.value().partition(b"\r\n\r\n")
        return self.status, head.decode().lower(), body
