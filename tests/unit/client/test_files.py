"""Files in the Python client, in-process access and the command line, on a node in memory."""

import io
import os
import random
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest
from pydantic import BaseModel
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from werkzeug.datastructures import FileStorage

from nuntwist import client
from nuntwist.cli import main
from nuntwist.client import blocking
from nuntwist.client.files.chunks import ChunkConnection
from nuntwist.client.health import HealthCheck
from nuntwist.features.plugins.in_process.local_database import InProcessDatabase
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.memory_client import MemoryDatabase, MemoryDriver, memory_admin

MIB = 1 << 20
CONTENT = random.Random(1).randbytes(2 * MIB + 5)


@dataclass
class Photo:
    caption: str
    file: client.StoredFile


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode()
    node.admin("create-db board tok")
    rules = '[keys.photo]\nread = "anyone"\nfile = { max_bytes = "3MiB" }'
    memory_admin(node).set_rules("board", rules)
    return node


@pytest.fixture
def db(node: MemoryNode) -> MemoryDatabase:
    return MemoryDatabase(node)


def response(status: int, body: bytes = b"") -> bytes:
    head = b"HTTP/1.1 %d X\r\nConnection: close\r\nContent-Length: %d\r\n\r\n"
    return head % (status, len(body)) + body


def intercept(db: MemoryDatabase, *responses: bytes) -> None:
    """Respond to the next HTTP connections in place of the node. Empty bytes mean silence."""
    driver: Any = db.driver
    open_http = driver.open_http
    remaining = list(responses)

    def open_intercepted(url: str, http: ChunkConnection) -> Any:
        if not remaining:
            return open_http(url, http)
        if data := remaining.pop(0):
            driver.soon(lambda: http.opened(lambda _: http.received(data)))
        return lambda: None

    driver.open_http = open_intercepted


def test_an_upload_keeps_the_other_fields_even_if_a_model_has_defaults(db: MemoryDatabase) -> None:
    class Post(BaseModel):
        caption: str
        likes: int = 0

    db.upload("photo", b"a", value=Post(caption="first"))
    assert db.get("photo")["likes"] == 0
    db.merge("photo", {"likes": 3})
    db.upload("photo", b"ab", value=Post(caption="second"))
    db.upload("photo", b"abc")
    stored = db.get("photo")
    assert (stored["caption"], stored["likes"], stored["file"]["size"]) == ("second", 3, 3)


def test_a_path_is_uploaded_and_read_at_any_position(db: MemoryDatabase, tmp_path: Path) -> None:
    path = tmp_path / "café.png"
    path.write_bytes(CONTENT)
    offsets: list[int] = []
    version = db.upload(
        "photo", path, value={"caption": "a"}, on_progress=lambda sent, _: offsets.append(sent)
    )
    assert offsets == [MIB, 2 * MIB, len(CONTENT)]
    with db.open_file("photo") as file:
        assert file.info == client.StoredFile(file.info.id, len(CONTENT), "image/png", "café.png")
        assert file.read() == CONTENT
        file.seek(MIB - 2)
        assert file.read(4) == CONTENT[MIB - 2 : MIB + 2]
        file.seek(-3, os.SEEK_END)
        assert file.read(10) == CONTENT[-3:]
    assert db.get_versioned("photo", type=Photo) == client.Versioned(Photo("a", file.info), version)
    assert db.file_url("photo").startswith(f"http://node/v1/files/board/{file.info.id}/")


def test_a_damaged_file_cannot_be_read_whole(db: MemoryDatabase, node: MemoryNode) -> None:
    db.upload("photo", CONTENT)
    store: Any = node.node.files.store
    with db.open_file("photo") as file:
        store.objects[b"board", file.info.id] = b"x" + CONTENT[1:]
        with pytest.raises(client.NotFound, match="damaged"):
            file.read()


@pytest.mark.parametrize("content", [b"", b"abc"])
def test_bytes_written_files_and_pipes_are_sent_whole(db: MemoryDatabase, content: bytes) -> None:
    written = io.BytesIO()
    written.write(content)
    for data in (content, written, SimpleNamespace(read=io.BytesIO(content).read)):
        db.upload("photo", data)
        assert db.open_file("photo").read() == content
    assert not written.closed


def test_a_file_of_a_form_keeps_its_name_and_type(db: MemoryDatabase) -> None:
    db.upload("photo", FileStorage(io.BytesIO(b"a"), "rex", "field", "image/gif"))
    info = db.open_file("photo").info
    assert (info.name, info.type) == ("rex", "image/gif")


def test_refused_uploads_store_nothing(db: MemoryDatabase) -> None:
    for text in (__file__, io.StringIO("a")):
        with pytest.raises(client.WrongType, match="binary file"):
            db.upload("photo", text)
    with pytest.raises(client.TooLarge):
        db.upload("photo", CONTENT * 2)
    with pytest.raises(client.Conflict):
        db.upload("photo", b"a", if_exists=True)
    with pytest.raises(client.Invalid, match="ttl_ms"):
        db.upload("photo", b"a", ephemeral=True)
    shrinking = io.BytesIO(CONTENT)
    with pytest.raises(client.Invalid, match="shorter"):
        db.upload("photo", shrinking, on_progress=lambda sent, _: shrinking.truncate(sent))
    with pytest.raises(client.NotFound):
        db.open_file("photo")


@pytest.mark.parametrize(
    "failure",
    [b"", b"\0\r\n\r\n", *map(response, (408, 429, 502)), response(200, b'{"offset":1048576}')],
)
def test_an_upload_survives_a_failure_or_a_lost_chunk(db: MemoryDatabase, failure: bytes) -> None:
    intercept(db, failure)
    db.upload("photo", CONTENT)
    assert db.open_file("photo").read() == CONTENT


@pytest.mark.parametrize(
    ("failure", "error"),
    [
        (response(413), client.TooLarge),
        (response(200, b"<html>"), client.Invalid),
        (response(503), client.Timeout),
        (response(200, b'{"offset":0}'), client.Unavailable),
    ],
)
def test_a_lasting_failure_ends_an_upload(db: MemoryDatabase, failure: bytes, error: Any) -> None:
    intercept(db, *[failure] * 100)
    with pytest.raises(error):
        db.upload("photo", b"a", timeout=3)


@pytest.mark.parametrize("is_upload", [True, False])
@pytest.mark.parametrize("is_frozen", [True, False])
def test_a_transfer_leaves_a_frozen_node_but_not_a_slow_one(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch, is_upload: bool, is_frozen: bool
) -> None:
    db = MemoryDatabase(node, url=["http://first", "http://second"])
    checked: list[str] = []

    def check_health(url: str, check: HealthCheck) -> None:
        checked.append(url)
        if "second" in url or not is_frozen:
            check.receive(b"HTTP/1.1 200 OK\r\n\r\n")

    monkeypatch.setattr(db.driver, "check_health", check_health)
    db.upload("photo", b"a")
    db.driver.run(3)
    intercept(db, b"")
    timeout = 10 if is_frozen else 30
    if is_upload:
        db.upload("photo", b"a", timeout=timeout)
    assert db.open_file("photo", timeout=timeout).read() == b"a"
    assert db.file_url("photo").startswith("http://second" if is_frozen else "http://first")
    checked.clear()
    db.driver.run(20)
    assert checked == []


@pytest.mark.parametrize("content", [CONTENT, b"one chunk"], ids=["midway", "at the end"])
@pytest.mark.parametrize(
    ("method", "arguments"),
    [
        ("upload", ("photo", b"a")),
        ("remove", ("photo",)),
        ("remove_matching", ("ph*",)),
        ("merge", ("photo", {"file": None})),
        ("transaction", ([{"op": "remove", "key": "photo"}],)),
    ],
)
def test_a_later_call_supersedes_an_upload(
    node: MemoryNode, db: MemoryDatabase, content: bytes, method: str, arguments: Any
) -> None:
    db.set("photo", {})
    with pytest.raises(client.Conflict, match="superseded"):
        db.upload("photo", content, on_progress=lambda *_: getattr(db, method)(*arguments))
    assert node.core.catalogue.by_name[b"board"].files.size == (method == "upload")


def test_other_writes_leave_an_upload_running(db: MemoryDatabase) -> None:
    db.set("photo", {})
    db.upload("photo", CONTENT, on_progress=lambda *_: (db.merge("photo", {}), db.remove("other")))
    assert db.open_file("photo").read() == CONTENT


def test_an_interrupted_upload_frees_its_room(node: MemoryNode, db: MemoryDatabase) -> None:
    def interrupt(sent: int, size: int) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        db.upload("photo", CONTENT, on_progress=interrupt)
    assert not node.core.catalogue.by_name[b"board"].files.records
    assert not node.node.files.store.progress(b"board")


def test_a_cancelled_deferred_gives_its_ticket_back(node: MemoryNode) -> None:
    db = InProcessDatabase("board", lambda: node.node.local_requests, node.clock)
    upload = db.upload("photo", CONTENT)
    cancel_once = cache(lambda: node.clock.callLater(0, upload.cancel))
    node.core.state.entry_listeners.of_keys.append((b"$$file_", lambda *_: cancel_once()))
    failures: list[Any] = []
    upload.addErrback(failures.append)
    node.settle()
    assert failures[0].check(CancelledError)
    assert not node.core.catalogue.by_name[b"board"].files.records


def test_closing_the_database_ends_an_upload(db: MemoryDatabase) -> None:
    with pytest.raises(client.Closed):
        db.upload("photo", CONTENT, on_progress=lambda *_: db.close())


def test_closing_the_database_after_an_upload_leaves_no_timer(node: MemoryNode) -> None:
    clock = Clock()
    with mock.patch.object(MemoryDriver, "call_later", clock.callLater):
        db = MemoryDatabase(node)
        db.upload("photo", b"small")
        db.close()
    assert not clock.getDelayedCalls()


def test_an_open_file_outlives_its_url_but_never_mixes_two_files(db: MemoryDatabase) -> None:
    db.upload("photo", CONTENT)
    file = db.open_file("photo")
    db.driver.node.clock.advance(3 * 3_600)
    assert file.read(5) == CONTENT[:5]
    db.upload("photo", CONTENT[::-1])
    with pytest.raises(client.NotFound, match="replaced"):
        file.read()


def test_code_inside_the_node_needs_no_http(node: MemoryNode) -> None:
    db = InProcessDatabase("board", lambda: node.node.local_requests, node.clock)

    async def round_trip() -> list[bytes]:
        await db.upload("photo", CONTENT)
        assert (await db.file_url("photo")).startswith("/v1/files/board/")
        return [chunk async for chunk in await db.open_file("photo")]

    outcomes: list[object] = []
    Deferred.fromCoroutine(round_trip()).addBoth(outcomes.append)
    node.settle()
    assert outcomes == [[CONTENT[:MIB], CONTENT[MIB:-5], CONTENT[-5:]]]


def test_the_command_line_uploads_and_downloads(
    db: MemoryDatabase,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    def run(line: str) -> int:
        return main(["files", *line.split(), "-d", "board", "-t", "tok"])

    node = db.driver.node
    monkeypatch.setattr(blocking, "_Driver", lambda settings: MemoryDriver(node, settings))
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    monkeypatch.chdir(tmp_path)
    Path("a.txt").write_text("hello")
    assert run('upload photo a.txt --value {"caption":"a"}') == 0
    assert "5/5" in capsys.readouterr().err
    assert db.get("photo")["caption"] == "a"
    assert run("download photo -") == run("download photo b.txt") == 0
    assert capsys.readouterr().out == "hello"
    assert run("upload photo missing") == run("download photo missing/b.txt") == 1
    assert "missing/b.txt cannot be written" in capsys.readouterr().err

    monkeypatch.setattr(MemoryDriver, "open_http", lambda *_: lambda: None)
    assert run("download photo b.txt") == 1
    assert "timed out" in capsys.readouterr().err
    assert sorted(os.listdir()) == ["a.txt", "b.txt"]
    assert Path("b.txt").read_text() == "hello"
