"""The quotas that a new upload must fit."""

import math
from typing import Final, NoReturn

from twisted.logger import Logger

from nuntwist.app.uploads.unfinished import UnfinishedUploads
from nuntwist.base.log_throttle import LogThrottle
from nuntwist.errors import ALREADY_LOGGED, CommandError, ErrorKind, counted
from nuntwist.features.files.sweep import DAY_SECONDS, SWEEP_SECONDS
from nuntwist.model.access.rules.definitions import KeyRule, Rules
from nuntwist.model.access.rules.visitor_policy import rule_error
from nuntwist.model.database import StoredDatabase
from nuntwist.model.file_records import (
    MIN_CHARGE,
    FileRecord,
    StoredFiles,
    network_of,
)
from nuntwist.server.node import Node

FOLDER_QUOTA: Final = 4 << 30
"""The default ``file_quota`` in a folder, where the share of the free disk is a second limit."""
S3_QUOTA: Final = 1 << 30
"""The default ``file_quota`` in a store without a limit of its own."""
DISK_SHARES: Final = 4
"""One address may use one of this many shares of the room that others have left on the disk."""
QUOTAS_PER_NETWORK: Final = 2
"""The unfinished uploads of an IPv6 /48 may reserve the quotas of this many addresses."""
_logger = Logger()


def _wait_ms(files: StoredFiles, record: FileRecord, quota: int, room: int | None) -> int | None:
    """Return the milliseconds until a refused upload fits the daily limits of its address, if
    nothing else is uploaded. Return None if it never fits them, or if it does already."""
    charge = max(record.size, MIN_CHARGE)
    allowed = quota - charge
    if room is not None:
        # This solves: allowed + charge <= (room + allowed) / DISK_SHARES.
        allowed = min(allowed, (room - DISK_SHARES * charge) // (DISK_SHARES - 1))
    if not 0 <= allowed < files.by_address.get(record.address, 0):
        return None
    # A file stops counting at the first sweep after it has become a day old.
    day_ago = record.created - DAY_SECONDS * 1000
    excess_until = files.excess_until(record.address, allowed, day_ago, record.created)
    return excess_until - day_ago + int(SWEEP_SECONDS * 1000)


class UploadQuotas:
    """Limits the bytes of files on the disk, from one address, and in one database."""

    def __init__(self, node: Node, uploads: UnfinishedUploads) -> None:
        self.files = node.files
        self.uploads = uploads
        core = node.core
        self.limits = core.limits
        self.counters = core.counters
        self.clock = core.clock
        self._quota_log = LogThrottle()

    def check(
        self, database: StoredDatabase, rules: Rules, rule: KeyRule, record: FileRecord
    ) -> None:
        """Raise CommandError if a new upload does not fit, even after idle ones are cancelled."""
        freed = self.uploads.free_disk(record.size)
        self.files.check_room(record.size - freed)
        if record.address:
            self._check_address(database, rules, rule, record, freed)
        self._check_database(database, rule, record.size)

    def _check_database(self, database: StoredDatabase, rule: KeyRule, size: int) -> None:
        limit = self.limits.file_bytes

        def is_short() -> bool:
            return 0 < limit < database.files.size + size

        self.uploads.cancel_idle(database, is_short)
        if is_short():
            reason = f"the files of a database may have {limit:,} bytes"
            remedy = "run nun-db files purge --unfinished, or raise NUN_MAX_FILES_SIZE"
            self._refuse(database, rule, reason, remedy)

    def _check_address(
        self, database: StoredDatabase, rules: Rules, rule: KeyRule, record: FileRecord, freed: int
    ) -> None:
        """Check the limits of the uploader's address, while ``freed`` bytes are being deleted."""
        files = database.files
        network = network_of(record.address)
        room = self.files.room()
        quota = rules.file_quota or (S3_QUOTA if room is None else FOLDER_QUOTA)
        share = quota
        if room is not None:
            room += freed
            share = (room + files.by_address.get(record.address, 0)) // DISK_SHARES

        def exceeded() -> tuple[str, str] | None:
            needed = files.by_address.get(record.address, 0) + max(record.size, MIN_CHARGE)
            raise_quota = "raise [auth] file_quota in the rules"
            if needed > quota:
                return f"address may upload {quota:,} bytes a day", raise_quota
            if needed > share:
                return f"address may fill 1/{DISK_SHARES} of the free disk a day", "add disk space"
            limit = QUOTAS_PER_NETWORK * quota
            if files.reserved.get(network, 0) + record.size > limit:
                return f"network may have {limit:,} bytes of unfinished uploads", raise_quota
            return None

        self.uploads.cancel_idle(database, lambda: exceeded() is not None, network)
        if (refusal := exceeded()) is not None:
            reason, for_crowd = refusal
            remedy = (
                f"if many people share {record.address}, {for_crowd}; if it is your proxy, add it"
                " to NUN_TRUSTED_PROXIES"
            )
            wait_ms = _wait_ms(files, record, quota, room)
            self._refuse(database, rule, f"the visitors of one {reason}", remedy, wait_ms)

    def _refuse(
        self,
        database: StoredDatabase,
        rule: KeyRule,
        reason: str,
        remedy: str,
        wait_ms: int | None = None,
    ) -> NoReturn:
        self.counters.quota_refusals += 1
        if self._quota_log.add(self.clock.seconds(), (database.number, reason)):
            _logger.warn(
                "uploads to the database {name} are refused, because {reason}; {remedy}",
                name=database.name.decode(),
                reason=reason,
                remedy=remedy,
            )
        details = {}
        if wait_ms is not None:
            hours = counted(math.ceil(wait_ms / 3_600_000), "hour")
            reason += f"; try again later: there will be room within {hours}"
            details["retry_after_ms"] = wait_ms
        raise CommandError(
            rule_error(rule, "write", reason, ErrorKind.TOO_LARGE, ALREADY_LOGGED, **details)
        )
