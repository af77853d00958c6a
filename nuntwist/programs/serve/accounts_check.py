"""Keeps ``nun-db serve`` from serving keys whose accounts were lost with a volume."""

import os
import shlex
from dataclasses import dataclass
from pathlib import Path
from typing import override

from nuntwist.accounts.config import SQLITE_FILE
from nuntwist.base.manual import manual
from nuntwist.errors import StartError
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.database import RULES_KEY
from nuntwist.server.service import DatabaseService
from nuntwist.server.service_parts import ServicePart


@dataclass
class AccountsCheck(ServicePart):
    """Refuses a start from the node's own snapshots in S3 if the accounts are gone. List it after
    ``RulesDeployment``, so that it sees the rules of the snapshots.

    :param _directory: where the accounts server stores its data; empty for none.
    """

    _service: DatabaseService
    _directory: str

    @override
    def opened(self) -> None:
        if not self._directory or not self._has_inherited_users():
            return
        # The folder of a new volume that only the accounts use exists from the beginning.
        if os.path.ismount(self._directory):
            needed, kind = Path(self._directory, SQLITE_FILE), "an empty file"
        else:
            needed, kind = Path(self._directory), "a folder"
        if not os.path.exists(needed):
            raise StartError(
                f"The keys have returned from S3, but there are no accounts in {self._directory},"
                " so all users would get new ids and lose their keys. Restore the accounts from a"
                f" backup, with ACCOUNTS_DATA={shlex.quote(self._directory)} nun-db accounts"
                f" restore BACKUP/accounts.zip ({manual('operations/lost-volume.md')}). To begin"
                f" without the former accounts, create {needed} as {kind}."
            )

    def _has_inherited_users(self) -> bool:
        service = self._service
        bucket = service.node.core.snapshots.bucket
        # A node that reads the prefix of another one is a copy, and replaces nothing.
        if bucket is None or bucket.source is not bucket.target:
            return False
        database = service.node.core.catalogue.by_name.get(service.config.app_database.encode())
        entry = None if database is None else database.find(RULES_KEY)
        if database is None or entry is None or entry.index > service.inherited_index:
            return False
        rules = rules_of(database)
        return rules is not None and bool(rules.accounts)
