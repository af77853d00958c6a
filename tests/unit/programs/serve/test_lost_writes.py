"""Which data directories an instance sets aside after an accepted loss."""

from dataclasses import replace
from pathlib import Path

import pytest

from nuntwist.config import NodeConfig
from nuntwist.errors import StartError
from nuntwist.programs.serve.lost_writes import record_accepted_losses, set_aside_lost_writes
from nuntwist.storage.data_directory import DiskFiles


@pytest.fixture
def config(tmp_path: Path) -> NodeConfig:
    config = NodeConfig(dbs_dir=str(tmp_path), set_name="shop", oplog_url="postgresql://engine")
    (tmp_path / "node.json").touch()
    record_accepted_losses(config, 1)
    return config


def test_older_data_is_moved_and_a_backup_stays(config: NodeConfig, tmp_path: Path) -> None:
    (tmp_path / "recovery").mkdir()
    set_aside_lost_writes(config, 2)
    assert {path.name for path in tmp_path.iterdir()} == {"before-loss-2", "lock", "recovery"}
    assert (tmp_path / "before-loss-2/node.json").exists()


@pytest.mark.parametrize(("name", "accepted"), [("shop", 0), ("shop", 1), ("other", 2)])
def test_newer_or_foreign_data_stays(
    config: NodeConfig, tmp_path: Path, name: str, accepted: int
) -> None:
    set_aside_lost_writes(replace(config, set_name=name), accepted)
    assert (tmp_path / "node.json").exists()


def test_the_data_of_a_running_node_stays(config: NodeConfig, tmp_path: Path) -> None:
    files = DiskFiles(config.dbs_dir)
    files.lock()
    with pytest.raises(StartError, match="used by another process"):
        set_aside_lost_writes(config, 2)
    files.unlock()
    assert (tmp_path / "node.json").exists()
