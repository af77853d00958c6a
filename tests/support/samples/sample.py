"""Finds the recorded samples, and has the settings with which they are written and opened."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.support.processes.harness import ANY_PORT, PASSWORD, ROOT, USER
from tests.support.servers.postgresql import Postgres
from tests.support.servers.s3 import BUCKET, KEY_ID, SECRET, Seaweed

RELEASES = ROOT / "tests/recorded/releases"
DESCRIPTION = "sample.json"
"""The file with the commit that has written a sample, and with what that commit has read back."""
ON_ENGINE = {"NUN_TCP_ADDR": ANY_PORT, "NUN_EXTERNAL_ADDR": "recorded.invalid:3014"}
"""An engine's log names its primary, so that address must lead nowhere on any machine."""
ADMIN = {"NUN_USER": USER, "NUN_PWD": PASSWORD}


def each_sample(*kinds: str) -> pytest.MarkDecorator:
    """Run a test with the folder of each sample of these kinds, as its argument ``sample``."""
    folders = []
    for kind in kinds:
        found = sorted(RELEASES.glob(f"*/{kind}"))
        assert found, f"there is no sample of the kind {kind}"
        folders += found
    names = [f"{folder.parent.name}-{folder.name}" for folder in folders]
    return pytest.mark.parametrize("sample", folders, ids=names)


def described(sample: Path) -> dict[str, Any]:
    """Return the description of a sample."""
    return json.loads((sample / DESCRIPTION).read_text(encoding="utf-8"))


def files_in_s3(s3: Seaweed, prefix: str) -> dict[str, str]:
    """Return the settings of a node that keeps its uploaded files below ``prefix``."""
    return {
        "NUN_FILES": f"s3://{BUCKET}/{prefix}/files",
        "NUN_S3_API_URL": "http://{}:{}".format(*s3.address),
        "NUN_S3_KEY_ID": KEY_ID,
        "NUN_S3_SECRET_KEY": SECRET,
    }


def all_in_s3(s3: Seaweed, prefix: str) -> dict[str, str]:
    """Return the settings of a node that also keeps its snapshots below ``prefix``."""
    return files_in_s3(s3, prefix) | {
        "NUN_STORAGE_STRATEGY": "s3",
        "NUN_S3_BUCKET": BUCKET,
        "NUN_S3_PREFIX": f"{prefix}/snapshots",
    }


def as_instance(postgres: Postgres, s3: Seaweed, prefix: str) -> dict[str, str]:
    """Return the settings of ``nun-db serve`` on PostgreSQL, with its files below ``prefix``."""
    engine = {"NUN_OPLOG": postgres.url, "NUN_CLUSTER_SECRET": "the-secret-of-the-instances"}
    return engine | ON_ENGINE | files_in_s3(s3, prefix)
