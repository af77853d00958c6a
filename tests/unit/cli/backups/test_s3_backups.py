"""Backups in S3 objects, tested with a fake S3 client."""

from typing import IO

import pytest

from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.fake_node import Network, Run, behind, is_refused, run

pytest.importorskip("boto3")
from botocore.exceptions import ClientError, EndpointConnectionError

__all__ = ["run"]

OBJECT = "s3://bucket/a/b.nun"


def refusal(code: str, message: str = "") -> ClientError:
    return ClientError({"Error": {"Code": code, "Message": message}}, "Some")


class Objects:
    """A fake of the parts of boto3's S3 client that ``nun-db`` uses.

    :ivar fail: if set, the exception that requests raise.
    """

    def __init__(self) -> None:
        self.held: dict[tuple[str, str], bytes] = {}
        self.fail: Exception | None = None

    def head_object(self, Bucket: str, Key: str) -> None:
        if self.fail is not None:
            raise self.fail
        if (Bucket, Key) not in self.held:
            raise refusal("404", "Not Found")

    def upload_fileobj(self, file: IO[bytes], bucket: str, key: str) -> None:
        self.held[bucket, key] = file.read()

    def download_fileobj(self, bucket: str, key: str, file: IO[bytes]) -> None:
        self.head_object(bucket, key)
        file.write(self.held[bucket, key])


@pytest.fixture
def net() -> Network:
    return Network(a=behind(MemoryNode()))


@pytest.fixture
def objects(monkeypatch: pytest.MonkeyPatch) -> Objects:
    found = Objects()
    monkeypatch.setattr("nuntwist.storage.snapshots.stores.s3.connect", lambda *_: found)
    return found


def test_an_object_is_written_whole_or_not_at_all(run: Run, net: Network, objects: Objects) -> None:
    is_refused(
        run("restore", "--check", OBJECT), f"{OBJECT} cannot be read or written: there is no"
    )
    assert run("-h", "http://a", "backup", OBJECT).status == 0
    assert run("restore", "--check", OBJECT).status == 0
    before = dict(objects.held)
    is_refused(run("-h", "http://a", "backup", OBJECT), f"{OBJECT} already exists: --force")
    net.faults = lambda body: (500, "") if "backup-read" in body else None
    is_refused(run("-h", "http://a", "backup", "--force", OBJECT), "status 500")
    assert objects.held == before


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (refusal("403", "Forbidden"), "access is denied to these credentials."),
        (refusal("NoSuchBucket", "The bucket does not exist"), "the bucket does not exist."),
        (refusal("", ""), "the server gave no reason."),
        (EndpointConnectionError(endpoint_url="http://x"), "there is no connection to the server."),
    ],
)
def test_an_s3_error_is_reported_in_one_sentence(
    run: Run, objects: Objects, error: Exception, words: str
) -> None:
    objects.fail = error
    for word in ("backup", "restore"):
        is_refused(run("-h", "http://a", word, OBJECT), f"cannot be read or written: {words}")


@pytest.mark.parametrize("name", ["s3://", "s3://bucket", "s3://bucket/", "s3://b/k/", "s3:///k"])
def test_an_s3_url_without_a_bucket_and_key_is_refused(run: Run, name: str) -> None:
    is_refused(run("backup", name), "is not the name of an object")


def test_the_s3_endpoint_and_credentials_come_from_the_environment(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[tuple[str, ...]] = []
    monkeypatch.setattr(
        "nuntwist.storage.snapshots.stores.s3.connect",
        lambda *access: asked.append(access) or Objects(),
    )
    run("restore", OBJECT, NUN_S3_API_URL="http://s3", NUN_S3_KEY_ID="id", NUN_S3_SECRET_KEY="key")
    run("restore", OBJECT)
    assert asked == [("http://s3", "id", "key"), ("", "", "")]
