"""Gives keys of the database ``d`` files, without HTTP."""

from nuntwist.features.files.checksum import Checksum
from nuntwist.features.files.signing import receipt_of
from nuntwist.testing import MemoryNode, PageConnection

RULES = """
[keys."photos/{id}"]
list = "anyone"
write = "anyone"
file = {}
"""


def upload(node: MemoryNode, page: PageConnection, key: str, data: bytes) -> str:
    """Store an object whose receipt is unused, and return its id."""
    url: str = page.call("upload", key=key, size=len(data))["url"]
    file_id = url.partition("?")[0].rpartition("/")[2]
    node.node.files.store.append(b"d", file_id, 0, data, len(data))
    return file_id


def attach(
    node: MemoryNode, key: str, data: bytes = b"data", page: PageConnection | None = None
) -> str:
    """Give a key a file, and return its id."""
    page = page or node.page("d", "t")
    file_id = upload(node, page, key, data)
    receipt = receipt_of(node.core.catalogue.by_name[b"d"], file_id, Checksum().extended(data).text)
    assert "version" in page.call("set", key=key, value={"file": {"receipt": receipt}})
    return file_id


def objects(node: MemoryNode, name: bytes = b"d") -> set[str]:
    """Return the ids of the stored objects of a database."""
    return set(node.node.files.store.list(name))


def content(node: MemoryNode, key: str, name: bytes = b"d") -> bytes | None:
    """Return the bytes of a key's file; None if it has no file."""
    database = node.core.catalogue.by_name[name]
    if (file_id := database.file_of(key.encode())) is None:
        return None
    return node.node.files.store.read(name, file_id, 0, database.files.records[file_id].size)
