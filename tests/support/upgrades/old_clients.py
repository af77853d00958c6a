"""The Python clients of workload.py, which runs this program with the nodes' first release.

The arguments are the URLs of the nodes. Each node gets a client that knows only its URL, and one
more client knows all URLs. The program responds to each line of its input with a line of JSON:

``write``
    Wait until each client has made further writes.
``stop``
    Stop writing, and print the results of each client's calls.
``watches``
    Wait until each watch has the key ``writes/last``, and print the values of each watch.
"""

import json
import os
import sys
import threading
import time
from collections.abc import Callable

from nuntwist.client import connect

LIMIT = 60.0
is_stopping = threading.Event()


class Client:
    """Writes, increments and calls a function in one thread, and watches in another."""

    def __init__(self, name: str, url: str | list[str]) -> None:
        self.name = name
        self.db = connect(url, "app", token="tok", timeout=LIMIT)
        self.orders: list[int] = []
        self.watched: dict[str, int] = {}
        self.writing = threading.Thread(target=self._write, daemon=True)
        self.writing.start()
        threading.Thread(target=self._watch, daemon=True).start()

    def _write(self) -> None:
        while not is_stopping.wait(0.1):
            number = len(self.orders) + 1
            self.db.set(f"writes/{self.name}/{number}", number)
            count = self.db.increment(f"counts/{self.name}")
            assert count == number, "an increment was lost or repeated"
            self.orders.append(self.db.call("order"))

    def _watch(self) -> None:
        for values in self.db.watch("writes/*"):
            assert len(values) >= len(self.watched), "a watch has lost keys"
            self.watched = dict(values)


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + LIMIT
    while not condition():
        assert time.monotonic() < deadline, "waited in vain"
        time.sleep(0.02)


def exit_on_error(failure: threading.ExceptHookArgs) -> None:
    threading.__excepthook__(failure)
    os._exit(1)


def respond(command: str, clients: list[Client]) -> object:
    if command == "write":
        goals = {client: len(client.orders) + 3 for client in clients}
        wait_until(lambda: all(len(client.orders) >= goal for client, goal in goals.items()))
        return None
    if command == "stop":
        is_stopping.set()
        for client in clients:
            client.writing.join()
        return {client.name: client.orders for client in clients}
    wait_until(lambda: all("writes/last" in client.watched for client in clients))
    return [client.watched for client in clients]


def main() -> None:
    threading.excepthook = exit_on_error
    urls = sys.argv[1:]
    clients = [Client(f"python-{place}", url) for place, url in enumerate([*urls, urls])]
    for line in sys.stdin:
        print(json.dumps(respond(line.strip(), clients)), flush=True)


if __name__ == "__main__":
    main()
