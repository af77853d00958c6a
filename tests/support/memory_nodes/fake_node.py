"""Fake servers for CLI tests, which need no sockets and can inject faults.

A :class:`Network` routes the CLI's POST requests by host name. A server is an in-memory node, a
:class:`FakeNunDB`, or any function from a request body to a response.

The fixture ``run`` runs ``nun-db`` against the fixture ``net``, which the test module defines.
"""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from nuntwist.cli import classic_client, main
from nuntwist.testing import MemoryNode

Server = Callable[[str], "str | tuple[int, str]"]


class Network:
    """Routes requests to fake servers by host name, and records them.

    :ivar bodies: the host and body of every POST.
    :ivar faults: called with each body. A result other than None replaces the server's response.
    :ivar broken: if set, every POST raises this exception.
    :ivar stuck: a request whose body contains this text times out.
    :ivar interrupt: whether a ``stuck`` request raises ``KeyboardInterrupt`` instead of timing out.
    """

    def __init__(self, **servers: Server) -> None:
        self.servers = servers
        self.bodies: list[tuple[str, str]] = []
        self.faults: Callable[[str], str | tuple[int, str] | None] = lambda body: None
        self.broken: Exception | None = None
        self.stuck: str | None = None
        self.interrupt = False

    def exchange(self, url: Any, tls: object, data: bytes, timeout: float) -> tuple[int, bytes]:
        """Handle a request. This method replaces ``classic_client.exchange``."""
        host, body = url.hostname, data.decode()
        self.bodies.append((host, body))
        if self.broken is not None:
            raise self.broken
        if host not in self.servers:
            raise ConnectionRefusedError(111, "Connection refused")
        if self.stuck is not None and self.stuck in body:
            raise KeyboardInterrupt if self.interrupt else TimeoutError
        response = self.faults(body)
        if response is None:
            response = self.servers[host](body)
        code, text = (200, response) if isinstance(response, str) else response
        return code, text.encode()

    def sent(self, word: str) -> int:
        """Return how often ``word`` occurs in the request bodies."""
        return sum(body.count(word) for _, body in self.bodies)


def behind(node: MemoryNode) -> Server:
    """Return a server function that forwards requests to an in-memory node."""
    return node.post


class FakeNunDB:
    """A fake of the HTTP interface of NunDB, the original server. Like NunDB, it lets the admin
    read tokens.

    :ivar keys: the value and version of each key.
    """

    def __init__(self, token: str, keys: dict[str, tuple[str, int]]) -> None:
        self.token = token
        self.keys = keys
        self.gone: set[str] = set()

    def __call__(self, body: str) -> str:
        self._admin = self._selected = False
        parts = [self._respond(part.strip()) for part in body.split(";") if part.strip()]
        return ";".join(parts)

    def _respond(self, command: str) -> str:
        word, _, rest = command.partition(" ")
        if word == "auth":
            self._admin = rest == "root pw"
            return "valid auth\n" if self._admin else "invalid auth\n"
        if word == "debug":
            return "dbs-list \n$admin : newer\nshop : arbiter\n" if self._admin else "Not auth"
        if word == "use-db":
            name, _, token = rest.partition(" ")
            if name != "shop":
                return "Not a valid database name"
            self._selected = token == self.token
            return "empty" if self._selected else "Invalid token"
        if word not in ("keys", "get-safe"):
            return f"unknown command: {word}"
        if not self._selected:
            return "error no-db-selected\n"
        if word == "keys":
            seen = sorted(key for key in self.keys if self._admin or not key.startswith("$$"))
            return f"keys {''.join(f',{key}' for key in seen)}\n"
        if rest in self.gone or rest not in self.keys:
            return "value-version 1 <Empty>\n"
        value, version = self.keys[rest]
        return f"value-version {version} {value}\n"


# -- running the CLI against the fake servers ------------------------------------------------------


class Outcome(NamedTuple):
    """The exit status and output of a CLI run."""

    status: int
    out: str
    err: str


Run = Callable[..., Outcome]


@pytest.fixture
def run(
    net: Network,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    capfdbinary: pytest.CaptureFixture[bytes],
) -> Run:
    """A function that runs the CLI in an empty directory, and masks durations in its output."""
    monkeypatch.setattr(classic_client, "exchange", net.exchange)
    monkeypatch.setattr(classic_client, "open_connection", lambda *_: None)
    monkeypatch.chdir(tmp_path)

    def begin(*words: str, **environment: str) -> Outcome:
        with monkeypatch.context() as patch:
            for name, value in environment.items():
                patch.setenv(name, value)
            status = main(words)
        printed = (data.decode() for data in capfdbinary.readouterr())
        out, err = (re.sub(r"\bin [0-9.]+ s\b", "in T s", text) for text in printed)
        return Outcome(status, out, err)

    return begin


def is_refused(outcome: Outcome, part: str) -> None:
    """Assert that the command failed with a one-line error message that contains ``part``."""
    assert (outcome.status, outcome.out) == (1, "")
    assert part in outcome.err
    assert outcome.err.count("\n") == 1
    assert outcome.err.endswith((".\n", "?\n"))
