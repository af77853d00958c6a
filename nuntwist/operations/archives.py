"""backup-begin, backup-read, backup-drop, restore-begin, restore-write, restore-commit,
restore-drop."""

from __future__ import annotations

import binascii
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from nuntwist.archives.backup import Backup
from nuntwist.archives.restore import MODES, Restore
from nuntwist.archives.transfers import Transfers
from nuntwist.database.catalogue import Catalogue
from nuntwist.dialects.classic.parser import shorten
from nuntwist.dialects.classic.replies import OK, Reply
from nuntwist.engine.journal import Journal
from nuntwist.errors import CommandError, StorageUnavailable
from nuntwist.operations.common import all_named, names_in
from nuntwist.sessions.session import Session


@dataclass(eq=False)
class Archives:
    """The commands that transfer databases in pieces.

    :param begin_restore: begins a restore with a mode and the names of the wanted databases.
    """

    catalogue: Catalogue
    journal: Journal
    backups: Transfers[Backup]
    restores: Transfers[Restore]
    begin_restore: Callable[[bytes, list[bytes]], Restore]

    def close(self) -> None:
        """Abort all transfers, because the node stops."""
        self.backups.drop_all()
        self.restores.drop_all()

    def backup_begin(self, client: Session, names: bytes) -> Deferred[Reply]:
        """Begin a backup of databases as they are now; of all if none is named."""
        self.backups.check_room()
        by_name = self.catalogue.by_name
        databases = all_named(self.catalogue, names) or [by_name[name] for name in sorted(by_name)]
        backup = Backup(self.catalogue, self.journal, list(dict.fromkeys(databases)))

        def ready(_: object) -> Reply:
            number = self.backups.add(backup)
            return Reply((b"backup %d %d\n" % (number, backup.entries),))

        def failed(reason: Failure) -> Reply:
            backup.close()
            reason.trap(StorageUnavailable)
            raise CommandError(b"storage unavailable: the log failed")

        return backup.ready().addCallbacks(ready, failed)

    def backup_read(self, client: Session, number: int) -> Reply:
        """Return the next piece of a backup."""
        piece = self.backups.find(number).read()
        if piece:
            return Reply((b"backup-data " + binascii.b2a_base64(piece),))
        self.backups.drop(number)
        return Reply((b"backup-end\n",))

    def backup_drop(self, client: Session, number: int) -> Reply:
        """End a backup early."""
        self.backups.drop(number)
        return OK

    def restore_begin(self, client: Session, mode: bytes, names: bytes) -> Reply:
        """Begin a restore."""
        if mode not in MODES:
            raise CommandError(b"restore-begin takes new, force or merge: " + shorten(mode))
        self.restores.check_room()
        number = self.restores.add(self.begin_restore(mode, names_in(names)))
        return Reply((b"restore %d\n" % number,))

    def restore_write(self, client: Session, number: int, text: bytes) -> Deferred[Reply]:
        """Take the next piece of a restore; an error ends it."""
        restore = self.restores.find(number)
        try:
            piece = binascii.a2b_base64(text, strict_mode=True)
        except binascii.Error:
            raise CommandError(b"restore-write takes base64") from None
        written = Deferred.fromCoroutine(restore.write(piece))
        written.addErrback(self._drop_restore, number)
        return written.addCallback(lambda _: OK)

    def restore_commit(self, client: Session, number: int) -> Deferred[Reply]:
        """Complete a restore: its databases appear."""

        def done(counts: tuple[int, int]) -> Reply:
            self.restores.drop(number)
            return Reply((b"restored %d %d\n" % counts,))

        committed: Deferred[Any] = Deferred.fromCoroutine(self.restores.find(number).commit())
        committed.addErrback(self._drop_restore, number)
        answered: Deferred[Reply] = committed.addCallback(done)
        return answered

    def restore_drop(self, client: Session, number: int) -> Reply:
        """End a restore early."""
        self.restores.drop(number)
        return OK

    def _drop_restore(self, reason: Failure, number: int) -> None:
        self.restores.drop(number)
        if reason.check(StorageUnavailable):
            raise CommandError(b"storage unavailable: the log failed")
        reason.raiseException()
