"""Uploads and downloads on real nodes, one request at a time."""

import json
from contextlib import closing
from typing import Any
from urllib.request import Request, urlopen

from tests.support.processes.harness import LIMIT, Process
from tests.support.processes.wire import Wire

RULES = '[keys."f/{id}"]\nfile = {}\n'
CHUNK = 1 << 20


def call(node: Process, method: str, **params: Any) -> Any:
    """Make one request to the database ``d``."""
    with closing(Wire(node, "d", token="d-token")) as wire:
        return wire.call(method, **params)


def origin(node: Process) -> str:
    """Return the URL of a node's HTTP port."""
    return f"http://127.0.0.1:{node.address('HTTP')[1]}"


def put(node: Process, url: str, data: bytes, offset: int) -> Any:
    """Send the chunk of ``data`` that begins at an offset, and return the result."""
    chunk = data[offset : offset + CHUNK]
    request = Request(f"{origin(node)}{url}&offset={offset}", chunk, method="PUT")
    with urlopen(request, timeout=LIMIT) as response:
        return json.load(response)


def finish(node: Process, key: str, url: str, data: bytes, offset: int = 0) -> None:
    """Send the rest of a file, and store its receipt."""
    while "receipt" not in (result := put(node, url, data, offset)):
        offset = result["offset"]
    call(node, "set", key=key, value={"file": {"receipt": result["receipt"]}})


def upload(node: Process, key: str, data: bytes, **params: str) -> str:
    """Give a key a file, and return the path of its download."""
    finish(node, key, call(node, "upload", key=key, size=len(data), **params)["url"], data)
    return str(call(node, "file_url", key=key)["url"])


def download(node: Process, url: str) -> bytes:
    """Return the content of a file."""
    with urlopen(origin(node) + url, timeout=LIMIT) as response:
        return bytes(response.read())
