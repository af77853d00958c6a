"""Watches keys over WebSocket and prints each change at the moment it is made.

    python examples/programs/watch.py DATABASE TOKEN KEY [KEY ...] [--url ws://127.0.0.1:3012]

The first value of each key is printed too, so a front end written like this needs no other request.
After a lost connection it reconnects, and reads and watches the keys again.
"""

import argparse
import sys

from autobahn.twisted.websocket import (
    WebSocketClientFactory,
    WebSocketClientProtocol,
    connectWS,
)
from twisted.internet import reactor
from twisted.internet.protocol import ReconnectingClientFactory


class Watcher(WebSocketClientProtocol):
    """Selects the database, watches the keys, and prints the responses."""

    def onOpen(self) -> None:
        """Send all commands at once, because the responses arrive in the same order."""
        self.factory.resetDelay()
        given = self.factory.given
        self.tell(f"use-db {given.database} {given.token}")
        for key in given.keys:
            # Watch first and then read, so that no change is missed in between.
            self.tell(f"watch {key}")
            self.tell(f"get {key}")

    def tell(self, command: str) -> None:
        """Send one command."""
        self.sendMessage(command.encode())

    def onMessage(self, payload: bytes, isBinary: bool) -> None:
        """Print values, changes and errors; skip each ``ok``."""
        word, _, rest = payload.decode().rstrip("\n").partition(" ")
        if word in ("value", "changed", "removed", "error"):
            print(word, rest, flush=True)
        if word == "error" and not self.factory.refused:
            self.factory.refused = True
            sys.stderr.write(f"the node refused: {rest}\n")
            reactor.stop()


class Factory(ReconnectingClientFactory, WebSocketClientFactory):
    """Reconnects with exponential backoff."""

    protocol = Watcher
    maxDelay = 5
    refused = False


def main() -> None:
    """Read the arguments and run."""
    parser = argparse.ArgumentParser(description="Print each change of some keys.")
    parser.add_argument("database")
    parser.add_argument("token")
    parser.add_argument("keys", nargs="+", metavar="key")
    parser.add_argument("--url", default="ws://127.0.0.1:3012")
    given = parser.parse_args()
    factory = Factory(given.url)
    factory.given = given
    connectWS(factory)
    reactor.run()


if __name__ == "__main__":
    main()
