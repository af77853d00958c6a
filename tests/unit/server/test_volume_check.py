"""A server in a container starts only if its data outlasts the container."""

import os
from pathlib import Path
from typing import Any

import pytest

from nuntwist.config import NodeConfig
from nuntwist.errors import StartError
from nuntwist.server.service_parts import NodeSetup
from nuntwist.server.volume_check import VolumeCheck
from nuntwist.storage import volumes

S3 = {"storage_strategy": "s3", "s3_bucket": "bucket", "s3_prefix": "one"}


@pytest.fixture(autouse=True)
def container(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Pretend a container with a volume at ``/my volume``, on the same device as its root."""
    mounts = tmp_path / "mountinfo"
    mounts.write_text("1 0 8:1 / / rw - ext4 a rw\n2 1 8:1 /v /my\\040volume rw - ext4 a rw\n")
    monkeypatch.setattr(volumes, "MOUNTS", mounts)
    monkeypatch.setattr(os.path, "ismount", lambda path: False)
    monkeypatch.setenv(volumes.IN_CONTAINER, "yes")
    monkeypatch.delenv("TEMPORARY_DATA", raising=False)


def check(accounts: str = "", **settings: Any) -> None:
    VolumeCheck(accounts).prepare(NodeSetup(NodeConfig(**{"dbs_dir": "/data"} | settings)))


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"dbs_dir": "/my volume2"},
        {"dbs_dir": "/my volume/../data"},
        {**S3, "storage_write_strategy": "disk"},
    ],
)
def test_a_single_node_needs_a_volume(settings: dict[str, Any]) -> None:
    with pytest.raises(StartError, match=r"is not a volume.*TEMPORARY_DATA=yes"):
        check(**settings)


@pytest.mark.parametrize(
    "settings",
    [
        {"dbs_dir": "/my volume"},
        {"dbs_dir": "/my volume/not/created/yet"},
        {"oplog_url": "nats://127.0.0.1:4222"},
        {"replicate_addresses": ("one:3014", "two:3014")},
        {"storage_strategy": "plugin"},
        S3,
    ],
)
def test_a_node_starts_if_its_data_is_kept(settings: dict[str, Any]) -> None:
    check(**settings)


def test_a_replica_set_of_one_needs_a_volume() -> None:
    with pytest.raises(StartError, match="is not a volume"):
        check(external_address="one:3014", replicate_addresses=("one:3014",))


def test_a_link_to_a_volume_is_followed(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to("/my volume")
    check(dbs_dir=tmp_path / "link")


def test_accounts_need_a_volume_even_with_remote_snapshots() -> None:
    with pytest.raises(StartError, match="/data/accounts is not a volume, so the accounts"):
        check("/data/accounts", **S3)
    check("/my volume/accounts", **S3)


def test_only_yes_allows_temporary_data(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TEMPORARY_DATA", "no")
    with pytest.raises(StartError):
        check()
    monkeypatch.setenv("TEMPORARY_DATA", "yes")
    check("/data/accounts")


def test_nothing_is_checked_outside_a_container(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(volumes.IN_CONTAINER)
    check("/data/accounts")
