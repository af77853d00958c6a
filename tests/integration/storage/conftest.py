"""The tests of this directory share one S3 server, because it starts slowly."""

from collections.abc import Iterator

import pytest

from tests.support.servers.s3 import WEED, Seaweed


@pytest.fixture(scope="session")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Seaweed]:
    if WEED is None:
        pytest.skip("weed (SeaweedFS) is not installed")
    with Seaweed(tmp_path_factory.mktemp("seaweed")) as server:
        yield server
