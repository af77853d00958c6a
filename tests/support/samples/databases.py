"""Writes the databases of a sample, and reads them back.

This module uses the wire and no client, so it works with a node of any release. The description of
each sample has a result of :func:`read_all`. So do not change what that function returns.
"""

import json
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from typing import Any

import httpx

from tests.support.processes.harness import LIMIT, PASSWORD, USER, Frames, post, wait_until

Address = tuple[str, int]
"""The host and the HTTP port of a node."""

TOKENS = {"shop": "shop-token", "Archive-2": "archive-token"}
VALUES = {
    "text/accents": "Grüße, 日本語 and 🙂",
    "text/control": "\x00\x01\t\r\n\x7f\u2028; 'quoted' \\ %s",
    "text/empty": "",
    "text/ключ": "a key that is not ASCII",
    "json/nested": {"list": [1, -2.5, None, True], "large": 2**62},
    "cards/1": {"title": "tea", "votes": 3},
}
RULES = """\
# Everybody may read the cards of the café.
[keys."cards/{id}"]
list = "anyone"
schema = { type = "object", required = ["title"] }
"""
FILE_RULES = """
[keys."photos/{id}"]
read = "anyone"
file = { max_bytes = "1MiB" }
"""
FILES = {"photos/1": bytes(range(256)) * 4, "photos/2": "Grüße\r\n".encode()}
EXPIRING = "offers/short"
"""A key that expires a minute after it was recorded. It proves that TTLs are kept."""
_MINUTE_MS = 60_000
_LONG_MS = 50 * 365 * 86_400_000


class Caller:
    """A connection in the JSON dialect."""

    def __init__(self, frames: Frames) -> None:
        self._frames = frames

    def respond(self, method: str, **params: object) -> Any:
        """Send a request, and return the whole response."""
        request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        self._frames.send(json.dumps(request))
        return json.loads(self._frames.text())

    def call(self, method: str, **params: object) -> Any:
        """Send a request that must succeed, and return its result."""
        response = self.respond(method, **params)
        assert "result" in response, (method, params, response)
        return response["result"]

    def refusal(self, method: str, **params: object) -> str | None:
        """Send a request, and return the kind of its error; None if it succeeds."""
        response = self.respond(method, **params)
        return response["error"]["data"]["kind"] if "error" in response else None


@contextmanager
def logged_in(address: Address, database: str, **credentials: str) -> Iterator[Caller]:
    """Yield a connection to a database. Without credentials, it is that of a visitor."""
    with Frames(socket.create_connection(address, LIMIT), "/v1/ws") as frames:
        caller = Caller(frames)
        caller.call("login", database=database, **credentials)
        yield caller


def run(address: Address, database: str, *commands: str) -> list[str]:
    """Run classic commands in a database as the admin, and return their responses."""
    login = [f"auth {USER} {PASSWORD}", f"use-db {database} {TOKENS.get(database, PASSWORD)}"]
    responses = post(address, "; ".join([*login, *commands])).split(";")
    return [response.strip() for response in responses[len(login) :]]


def write_first_half(address: Address, has_files: bool) -> None:
    """Write what belongs in the first snapshot or checkpoint of a sample."""
    run(address, "$admin", "create-db dropped dropped-token")
    run(address, "$admin", f"create-db shop {TOKENS['shop']}")
    run(address, "$admin", f"create-db Archive-2 {TOKENS['Archive-2']} newer")
    run(address, "shop", "create-user reader reader-token", "set-permissions reader r text/*")
    run(address, "shop", "set price 1", "set price 2", "set removed/early 1", "set removed/late 1")
    run(address, "shop", "remove removed/early")
    run(address, "Archive-2", "set price 042", "increment visits 7")
    with logged_in(address, "shop", user=USER, token=PASSWORD) as admin:
        admin.call("set_rules", text=RULES + FILE_RULES if has_files else RULES)
        admin.call("set", key="offers/long", value=1, ttl_ms=_LONG_MS)
        for key, value in VALUES.items():
            admin.call("set", key=key, value=value)


def write_second_half(address: Address) -> None:
    """Write what belongs in a later snapshot, or in the log."""
    run(address, "$admin", "drop-db dropped")
    run(address, "shop", "set price 3", "remove removed/late")
    run(address, "Archive-2", "increment visits 1")
    with logged_in(address, "shop", token=TOKENS["shop"]) as shop:
        shop.call("merge", key="cards/1", value={"votes": 4})
        shop.call("set", key=EXPIRING, value=1, ttl_ms=_MINUTE_MS)


def read_all(address: Address) -> dict[str, Any]:
    """Return all that the databases of a sample hold, except for the key that expires."""
    listed = run(address, "$admin", "debug list-dbs")[0]
    databases = {name: _read_database(address, name) for name in TOKENS}
    return {"list-dbs": sorted(listed.splitlines()[1:]), **databases, "access": _access(address)}


def _read_database(address: Address, name: str) -> dict[str, Any]:
    with logged_in(address, name, user=USER, token=PASSWORD) as admin:
        rules = admin.call("get_rules")["text"]
    with logged_in(address, name, token=TOKENS[name]) as caller:
        entries = caller.call("get", pattern="*")["entries"]
        keys = {entry.pop("key"): entry for entry in entries if entry["key"] != EXPIRING}
        for key, entry in keys.items():
            entry["classic_version"] = run(address, name, f"get-safe {key}")[0].split()[1]
            if key in FILES:
                entry["sha256"] = sha256(download(address, caller, key)).hexdigest()
    return {"rules": rules, "users": run(address, name, "list-users")[0], "keys": keys}


def _access(address: Address) -> dict[str, str | None]:
    """Return how requests that depend on the permissions and the rules are refused."""
    with (
        logged_in(address, "shop", user="reader", token="reader-token") as reader,
        logged_in(address, "shop") as visitor,
        logged_in(address, "shop", token=TOKENS["shop"]) as shop,
    ):
        return {
            "the user reads text": reader.refusal("get", key="text/empty"),
            "the user reads the price": reader.refusal("get", key="price"),
            "a visitor reads a card": visitor.refusal("get", key="cards/1"),
            "a visitor reads the price": visitor.refusal("get", key="price"),
            "a card has no title": shop.refusal("set", key="cards/2", value={}),
        }


def download(address: Address, caller: Caller, key: str) -> bytes:
    """Return the uploaded file of a key."""
    path = caller.call("file_url", key=key)["url"]
    url = "http://{}:{}".format(*address) + path
    return httpx.get(url, trust_env=False, verify=False, timeout=LIMIT).raise_for_status().content


def has_expiring_key(address: Address) -> bool:
    """Whether the key with the short TTL still exists."""
    with logged_in(address, "shop", token=TOKENS["shop"]) as shop:
        return "value" in shop.call("get", key=EXPIRING)


def check_databases(address: Address, expected: dict[str, Any], is_restored: bool = False) -> None:
    """Check that a node reads what the release of a sample has read.

    :param is_restored: whether the data is from a backup, whose keys get new opaque versions.
    """
    wait_until(lambda: not has_expiring_key(address), "the end of a TTL", 2 * LIMIT)
    found = read_all(address)
    if is_restored:
        found = _without_versions(found)
        expected = _without_versions(expected)
    assert found == expected


def _without_versions(contents: dict[str, Any]) -> dict[str, Any]:
    copy = json.loads(json.dumps(contents))
    for name in TOKENS:
        for entry in copy[name]["keys"].values():
            del entry["version"]
    return copy
