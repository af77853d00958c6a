"""The S3 store against an in-process imitation. The system tests repeat this with SeaweedFS."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import boto3
import pytest
from moto import mock_aws

from nuntwist.files.stores import FileStore
from nuntwist.files.stores.s3 import S3Store
from tests.support.conformance.file_stores import FileStoreTests


@pytest.fixture
def store() -> Iterator[FileStore]:
    with mock_aws():
        client = boto3.client("s3", region_name="us-east-1")
        client.create_bucket(Bucket="bucket")
        yield S3Store(client, "bucket", "files")


class TestS3(FileStoreTests):
    # moto is not thread-safe, so only SeaweedFS can run this test.
    test_of_concurrent_last_chunks_one_wins: Any = None
