"""The S3 store against an imitation of S3. The system tests repeat this with SeaweedFS."""

import random
from collections.abc import Iterator
from secrets import token_hex
from typing import Any
from unittest.mock import Mock

import pytest

from nuntwist.cli.backups.archive_files import reading, writing
from nuntwist.features.files.stores import FileStore
from nuntwist.features.files.stores.s3 import S3Store
from nuntwist.features.files.sweep import DAY_SECONDS, SWEEP_SECONDS
from nuntwist.storage.failures import FAILING_SECONDS
from nuntwist.testing import MemoryNode
from tests.support.conformance.file_stores import DATA, MIB, FileStoreTests
from tests.support.memory_nodes.fake_node import Network, Run, behind, run
from tests.support.memory_nodes.memory_client import memory_admin
from tests.support.memory_nodes.rules import Site
from tests.support.memory_nodes.stored_files import RULES, attach, content, objects, upload
from tests.support.servers import strict_s3
from tests.support.servers.strict_s3 import BUCKET, StrictS3, refuse_deletions, refuse_writes

__all__ = ["run"]


@pytest.fixture(autouse=True)
def _no_real_network() -> None:
    """Override the fixture that forbids the network, because these tests run a local server."""


@pytest.fixture(scope="module")
def service() -> Iterator[StrictS3]:
    with strict_s3.running() as running:
        yield running


@pytest.fixture
def store(service: StrictS3) -> FileStore:
    service.reset()
    return S3Store(service.client, BUCKET, token_hex(4))


@pytest.fixture
def node(store: FileStore) -> MemoryNode:
    node = Site(RULES).node
    node.node.files.store = store
    return node


@pytest.fixture
def net(node: MemoryNode) -> Network:
    return Network(a=behind(node))


class TestS3(FileStoreTests):
    # moto is not thread-safe, so only SeaweedFS can run this test.
    test_of_concurrent_last_chunks_one_wins: Any = None


def status(node: MemoryNode) -> tuple[bool, str]:
    """Return whether the uploads of a node need an operator, and its warnings."""
    state = memory_admin(node).status()
    return state["uploads_failing"], "; ".join(state["warnings"])


def send_file(node: MemoryNode) -> None:
    url = node.page("d", "t").call("upload", key="photos/1", size=4)["url"]
    file_id = url.partition("?")[0].rpartition("/")[2]
    database = node.core.catalogue.by_name[b"d"]
    node.node.files.receive(database, file_id, 0, b"data").addErrback(lambda _: None)
    node.settle()


@pytest.mark.parametrize("size", [3, 9 * MIB])
def test_a_backup_is_uploaded_with_checksums_whole_or_in_parts(
    service: StrictS3, store: FileStore, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    monkeypatch.setenv("NUN_S3_API_URL", service.client.meta.endpoint_url)
    monkeypatch.setenv("NUN_S3_KEY_ID", "key-id")
    monkeypatch.setenv("NUN_S3_SECRET_KEY", "secret")
    data = random.Random(1).randbytes(size)
    name = f"{store.location}/backup.nun"
    with writing(name, force=False) as write:
        write(data)
    with reading(name) as file:
        assert file.read() == data


@pytest.mark.parametrize("size", [MIB - 1, 2 * MIB, len(DATA)])
def test_a_restore_writes_each_object_once(
    run: Run, node: MemoryNode, service: StrictS3, size: int
) -> None:
    file_id = attach(node, "photos/1", DATA[:size])
    assert run("-h", "http://a", "backup", "x").status == 0
    node.node.files.store.delete(b"d", file_id)
    service.reset()
    assert run("-h", "http://a", "restore", "-d", "d", "--merge", "--missing", "x").status == 0
    assert content(node, "photos/1") == DATA[:size]
    assert set(service.writes.values()) == {1}


def test_a_refused_upload_shows_in_the_status_until_one_succeeds(
    run: Run, node: MemoryNode, service: StrictS3, monkeypatch: pytest.MonkeyPatch
) -> None:
    service.fault = refuse_writes(403, "AccessDenied")
    send_file(node)
    node.clock.advance(FAILING_SECONDS)
    is_failing, warnings = status(node)
    assert is_failing
    assert "the latest upload of a file has failed: s3://" in warnings
    state = memory_admin(node).status()
    monkeypatch.setattr("nuntwist.cli.admin.admin", lambda *_: Mock(status=lambda: state))
    outcome = run("-h", "http://a", "status")
    assert outcome.status == 1
    assert "Uploaded files cannot be stored" in outcome.err
    service.reset()
    send_file(node)
    is_failing, warnings = status(node)
    assert not is_failing
    assert "upload" not in warnings


def test_an_outage_counts_when_it_lasts_and_is_forgotten_without_another_upload(
    node: MemoryNode, service: StrictS3
) -> None:
    attach(node, "photos/0")
    node.clock.advance(1)
    service.fault = refuse_writes(507, "InsufficientStorage")
    for is_failing in (False, False, True):
        node.clock.advance(FAILING_SECONDS / 2)
        send_file(node)
        assert status(node)[0] == is_failing
    node.clock.advance(FAILING_SECONDS)
    assert status(node) == (False, "")


@pytest.mark.parametrize("error", [(507, "InsufficientStorage"), (412, "PreconditionFailed")])
def test_two_failures_in_four_minutes_need_no_operator(
    node: MemoryNode, service: StrictS3, error: tuple[int, str]
) -> None:
    attach(node, "photos/0")
    service.fault = refuse_writes(*error)
    for _ in range(2):
        send_file(node)
        node.clock.advance(0.8 * FAILING_SECONDS)
        assert not status(node)[0]


def test_a_failed_deletion_shows_in_the_status_until_the_file_is_gone(
    node: MemoryNode, service: StrictS3
) -> None:
    upload(node, node.page("d", "t"), "photos/1", b"data")
    node.clock.advance(1)
    service.fault = refuse_deletions("AccessDenied")
    # The first sweep finds the receipt expired, and the next one has nothing to delete.
    for seconds in (DAY_SECONDS / 2, SWEEP_SECONDS):
        node.clock.advance(seconds)
        node.settle()
        is_failing, warnings = status(node)
        assert not is_failing
        assert warnings.startswith("unused files cannot be deleted: s3://")
    service.reset()
    assert node.admin().ask("files-purge d").startswith("purged 1 4")
    assert (status(node), objects(node)) == ((False, ""), set())
