"""The tests of this directory share one S3 server, because it starts slowly."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.processes.production import Production
from tests.support.servers.s3 import WEED, Seaweed


@pytest.fixture(scope="session")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Seaweed]:
    if WEED is None:
        pytest.skip("weed (SeaweedFS) is not installed")
    with Seaweed(tmp_path_factory.mktemp("seaweed")) as server:
        yield server


@pytest.fixture
def production(tmp_path: Path, s3: Seaweed) -> Iterator[Production]:
    """A deployment without nodes. Those that the test adds are killed at its end."""
    deployment = Production(tmp_path, s3)
    yield deployment
    started = [node for node in deployment.nodes if node.starts]
    for node in started:
        if node.child is not None:
            node.kill()
        print(f"--- {node.directory.name}:\n{node.log[-3000:]}")
    assert not any("Traceback" in node.log for node in started)
