"""The checks of ``nun-db restore-app`` before it connects to PostgreSQL."""

from pathlib import Path
from unittest.mock import patch

import pytest

from nuntwist.cli.backups import postgres_restore
from nuntwist.cli.backups.app_backup import AppBackup
from nuntwist.cli.output import CliError


def test_a_copy_is_not_restored_if_its_storage_has_snapshots(tmp_path: Path) -> None:
    in_use = CliError("the prefix has snapshots")
    with (
        patch.object(postgres_restore, "require_unused_storage", side_effect=in_use),
        pytest.raises(CliError, match="has snapshots"),
    ):
        postgres_restore.restore_into_postgres(
            AppBackup(tmp_path), allow_missing_files=False, is_copy=True
        )
