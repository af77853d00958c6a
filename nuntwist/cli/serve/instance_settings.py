"""Checks the settings of an instance, before it connects to PostgreSQL."""

import os
from collections.abc import Mapping
from pathlib import Path

from nuntwist.accounts.config import PENDING, SQLITE_FILE, has_own_directory
from nuntwist.base.addresses import is_postgresql
from nuntwist.base.manual import manual
from nuntwist.cli.accounts.extra import require_postgres_extra
from nuntwist.cli.output import CliError, printable
from nuntwist.config import NodeConfig
from nuntwist.programs.serve.restore_request import RestoreRequest


def check_instance_settings(config: NodeConfig, environment: Mapping[str, str]) -> None:
    """Raise CliError if an instance would keep data on its disk, or could not be reached."""
    if not is_postgresql(config.oplog_url):
        raise CliError("serve runs instances only on PostgreSQL: set NUN_OPLOG=postgresql://...")
    require_postgres_extra()
    _refuse_single_node_data(Path(config.dbs_dir))
    if has_own_directory(environment):
        raise CliError(
            "Unset ACCOUNTS_DATA: instances keep their accounts in PostgreSQL. To move accounts"
            " there, use nun-db backup-app and restore-app."
        )
    if config.files and not config.files.startswith("s3://"):
        raise CliError("Instances cannot share a folder: set NUN_FILES to s3://BUCKET/PREFIX.")
    if config.external_address and not config.tcp_endpoints:
        raise CliError("Set NUN_TCP_ADDR too, or nothing listens at NUN_EXTERNAL_ADDR.")
    if config.peer_ca and not config.external_address:
        raise CliError("With NUN_PEER_CA, set NUN_TCP_ADDR and NUN_EXTERNAL_ADDR for TLS.")
    if not config.tcp_endpoints and not config.cluster_secret:
        raise CliError(
            "Set NUN_CLUSTER_SECRET to the same random text on all instances, for example from"
            " `openssl rand -hex 16`."
        )


def _refuse_single_node_data(directory: Path) -> None:
    """Refuse the accounts and the restores of a single node. The node itself refuses its keys."""
    request = RestoreRequest(directory)
    accounts = directory / "accounts"
    paths = (accounts / SQLITE_FILE, accounts / PENDING, request.pending, request.committing)
    if any(map(os.path.exists, paths)):
        raise CliError(
            printable(
                f"NUN_OPLOG is set, but {directory} has the data of a single node. Keep that"
                " directory: run it without NUN_OPLOG, and move the data with nun-db backup-app and"
                " restore-app. Give the instance another NUN_DBS_DIR"
                f" ({manual('operations/instances.md')})."
            )
        )
