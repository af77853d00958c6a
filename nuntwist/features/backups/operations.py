"""The operations of backups and restores, which transfer databases in chunks.

A backup runs on the node that has begun it. A restore runs on the primary, like any other write.
"""

import binascii
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, override

from msgspec import json
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from nuntwist.base.lifecycle import FeaturePart
from nuntwist.core.commit.journal import Journal
from nuntwist.core.operations.common import all_named, names_in
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.results import Written
from nuntwist.core.sessions.session import Session
from nuntwist.core.snapshots.backup import Backup
from nuntwist.errors import CommandError, StorageUnavailable, shorten, storage_unavailable
from nuntwist.features.backups.credentials import LeftOut
from nuntwist.features.backups.restore import MODES, Restore
from nuntwist.features.backups.transfers import Transfers
from nuntwist.model.catalogue import Catalogue


@dataclass(eq=False)
class Archives(FeaturePart):
    """The commands that transfer databases in chunks.

    :param begin_restore: creates a restore, given its mode and the names of the databases to
        restore.
    """

    catalogue: Catalogue
    journal: Journal
    backups: Transfers[Backup]
    restores: Transfers[Restore]
    begin_restore: Callable[[bytes, list[bytes]], Restore]

    @override
    def stop(self) -> None:
        """Abort all transfers; called when the node shuts down."""
        self.backups.drop_all()
        self.restores.drop_all()

    @operation(Needs.ADMIN, waits=True, sets_index=True)
    def backup_begin(self, session: Session, names: bytes) -> Deferred[tuple[int, int]]:
        """Begin a point-in-time backup of the named databases, or of all if none is named.

        :return: fires with the id of the backup, and the number of its entries.
        """
        self.backups.check_room()
        by_name = self.catalogue.by_name
        databases = all_named(self.catalogue, names) or [by_name[name] for name in sorted(by_name)]
        backup = Backup(self.catalogue, self.journal, list(dict.fromkeys(databases)))

        def ready(_: object) -> tuple[int, int]:
            return self.backups.add(backup), backup.entries

        def failed(reason: Failure) -> tuple[int, int]:
            backup.close()
            reason.trap(StorageUnavailable)
            raise CommandError(storage_unavailable("the log failed"))

        return backup.ready().addCallbacks(ready, failed)

    @operation(Needs.ADMIN, waits=True, reads=False)
    def backup_read(self, session: Session, number: int) -> bytes:
        """Return the next chunk of a backup; it is empty at the end."""
        piece = self.backups.find(number).read()
        if not piece:
            self.backups.drop(number)
        return piece

    @operation(Needs.ADMIN, waits=True, reads=False)
    def backup_drop(self, session: Session, number: int) -> None:
        """End a backup early."""
        self.backups.drop(number)

    @operation(Needs.ADMIN, writes=True, waits=True)
    def restore_begin(self, session: Session, mode: bytes, names: bytes) -> Written:
        """Begin a restore, and return its id."""
        if mode not in MODES:
            known = b", ".join(MODES)
            raise CommandError(b"restore-begin takes %b: %b" % (known, shorten(mode)))
        self.restores.check_room()
        number = self.restores.add(self.begin_restore(mode, names_in(names)))
        return Written(None, (str(number),))

    @operation(Needs.ADMIN, writes=True, waits=True)
    def restore_write(self, session: Session, number: int, text: bytes) -> Deferred[None]:
        """Accept the next chunk of a restore; an error aborts the restore."""
        restore = self.restores.find(number)
        try:
            piece = binascii.a2b_base64(text, strict_mode=True)
        except binascii.Error:
            raise CommandError(b"restore-write takes base64") from None
        written = Deferred.fromCoroutine(restore.write(piece))
        return written.addErrback(self._drop_restore, number)

    @operation(Needs.ADMIN, writes=True, waits=True)
    def restore_commit(self, session: Session, number: int) -> Deferred[Written]:
        """Complete a restore, which makes its databases visible.

        :return: fires with the numbers of databases and entries, and with :class:`LeftOut` as
            JSON if something was left out.
        """
        restore = self.restores.find(number)

        def done(counts: tuple[int, int]) -> Written:
            self.restores.drop(number)
            for database in restore.created:
                if held := database.count_held_jobs():
                    restore.left_out.held_jobs[database.name.decode()] = held
            values = [str(count) for count in counts]
            if restore.left_out != LeftOut():
                values.append(json.encode(restore.left_out).decode())
            return Written(None, tuple(values))

        committed: Deferred[Any] = Deferred.fromCoroutine(restore.commit())
        committed.addErrback(self._drop_restore, number)
        return committed.addCallback(done)

    @operation(Needs.ADMIN, writes=True, waits=True, only_reports=True)
    def restore_drop(self, session: Session, number: int) -> None:
        """End a restore early."""
        self.restores.drop(number)

    def _drop_restore(self, reason: Failure, number: int) -> None:
        self.restores.drop(number)
        reason.trap(StorageUnavailable)
        raise CommandError(storage_unavailable("the log failed"))
