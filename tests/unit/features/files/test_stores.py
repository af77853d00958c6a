"""The folder store, and where a folder is refused."""

import random
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import execute

from nuntwist.cluster.hard_state import NodeIdentity
from nuntwist.config import NodeConfig
from nuntwist.errors import ConfigError, StartError
from nuntwist.features.files.stores import FileStore, open_store
from nuntwist.model.access.rules.parser import stored_form
from nuntwist.model.database import RULES_KEY
from nuntwist.server.replicas import BullyReplicas, World
from nuntwist.settings import Settings
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.testing import MemoryNode
from tests.support.conformance.file_stores import ID, FileStoreTests
from tests.support.memory_nodes.rules import Site

RULES = "[keys.a]\nfile = {}"


@pytest.fixture
def store(tmp_path: Path) -> FileStore:
    return open_store(str(tmp_path / "new" / "files"), Settings())


class TestFolder(FileStoreTests):
    def test_a_writer_that_waited_for_the_lock_spares_the_complete_object(
        self, store: FileStore, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        def let_another_writer_finish(*_: object) -> None:
            monkeypatch.undo()
            store.append(b"d", ID, 0, b"first", 5)

        monkeypatch.setattr("fcntl.flock", let_another_writer_finish)
        assert store.append(b"d", ID, 0, b"later", 5) == 5
        assert store.read(b"d", ID, 0, 5) == b"first"


@pytest.mark.parametrize("location", ["s3://", "s3:/bucket", "gs://bucket", "s3://bucket//a"])
def test_a_mistyped_bucket_is_not_taken_for_a_folder(location: str) -> None:
    with pytest.raises(ConfigError, match="NUN_FILES"):
        NodeConfig.from_environment({"NUN_FILES": location})


def reconfigure(node: MemoryNode, **settings: Any) -> BullyReplicas:
    rng = random.Random(1)
    world = World(rng, lambda address: None, "", bytes, execute)
    identity = NodeIdentity(MemoryFiles(), rng)
    config = NodeConfig(**settings)
    return BullyReplicas(config, node.node, identity, MemoryFiles(), node.clock, world)


@pytest.mark.parametrize(
    "settings",
    [
        {"replicate_addresses": "a:1"},
        {"replicate_addresses": "a:1", "role": "reader"},
        {"storage_strategy": "s3", "s3_bucket": "bucket"},
    ],
)
def test_a_node_whose_rules_need_a_bucket_does_not_start(store: FileStore, settings: Any) -> None:
    reconfigure(Site("[keys.profile]", MemoryNode(file_store=store)).node, **settings)
    with pytest.raises(StartError, match=r"database d use `file`.* set NUN_FILES"):
        reconfigure(Site(RULES, MemoryNode(file_store=store)).node, **settings)


def test_a_node_that_needs_a_bucket_refuses_the_rules(store: FileStore) -> None:
    node = MemoryNode(file_store=store, in_set=True)
    reconfigure(node, storage_strategy="s3", s3_bucket="bucket").start()
    site = Site("[keys.a]", node)
    assert "set NUN_FILES" in str(site.admin.call("set_rules", text=RULES))


def test_a_node_that_receives_the_rules_stores_nothing_and_is_expelled(store: FileStore) -> None:
    node = MemoryNode(file_store=store, in_set=True)
    replicas = reconfigure(node, storage_strategy="s3", s3_bucket="bucket")
    replicas.start()
    site = Site("[keys.a]", node)
    reasons: list[str] = []
    replicas.expelled.addCallback(reasons.append)
    replicas.check_file_store()
    assert not reasons
    node.core.writer.write_unchecked(
        node.core.catalogue.by_name[b"d"], RULES_KEY, stored_form(RULES)
    )
    url = site.admin.call("upload", key="a", size=1)["url"]
    assert b"set NUN_FILES" in node.request(b"PUT", b"a", f"{url}&offset=0".encode())[1]
    replicas.check_file_store()
    assert "set NUN_FILES" in reasons[0]
