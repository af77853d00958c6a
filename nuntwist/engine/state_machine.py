"""Applies an operation on a running node.

Beside the data, it changes what depends on them: watchers are notified, sessions that lost their
rights are ended, snapshots of dropped databases are removed. This is the same for an operation that
this node decides and for one of the primary that it follows. Recovery calls
:meth:`nuntwist.database.catalogue.Catalogue.apply` instead, because there are no sessions yet.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from twisted.logger import Logger

from nuntwist.database.catalogue import STAGED, Catalogue
from nuntwist.database.database import Database
from nuntwist.engine.pipeline import Pipeline
from nuntwist.errors import CommandError
from nuntwist.values import (
    ADMIN_ID,
    BEGIN_EPOCH,
    CHECK_STATE,
    CREATE_DATABASE,
    DATABASE,
    DROP_DATABASE,
    INDEX,
    KEY,
    KIND,
    NAME_DATABASE,
    PUBLISH,
    VALUE,
    Op,
)


class StateMachine:
    """Changes the databases of a running node.

    :ivar on_check_state: called with the index of an operation CHECK_STATE, when the state has all
        operations up to it and none after it.
    :ivar on_dropped: called with the id of a database that was dropped.
    """

    _log = Logger()

    def __init__(self, pipeline: Pipeline, catalogue: Catalogue) -> None:
        self._pipeline = pipeline
        self._catalogue = catalogue
        self.on_check_state: Callable[[int], None] = lambda index: None
        self.on_dropped: Callable[[int], None] = lambda number: None

    def decide(
        self, kind: int, database: int | None, name: bytes, value: bytes | None = None
    ) -> Op:
        """Decide an operation that creates, drops or names a database: apply it, and add it to the
        current batch. Operations on keys go through ``pipeline.change``.

        :param database: its id; None for a new one.
        :raise CommandError: writes are refused.
        """
        op = self._pipeline.journal.add(kind, database, name, value)
        self.apply(op)
        self._pipeline.open_turn()
        return op

    def apply(self, op: Op) -> None:
        """Apply an operation, and notify the sessions concerned."""
        kind, catalogue = op[KIND], self._catalogue
        if kind == CREATE_DATABASE:
            catalogue.create(op)
            self._notify_listed(op)
        elif kind == DROP_DATABASE:
            self._remove(catalogue.drop(op), replaced=False)
            self._notify_listed(op)
        elif kind == NAME_DATABASE:
            gone = catalogue.name_staged(op)
            restored = catalogue.by_id.get(op[DATABASE])
            if restored is not None:
                restored.sort_by_age()
            self._remove(gone, replaced=True)
            self._notify_listed(op)
        elif kind == CHECK_STATE:
            self.on_check_state(op[INDEX])
        elif kind != BEGIN_EPOCH:
            database = catalogue.by_id.get(op[DATABASE])
            if database is not None and kind == PUBLISH:
                self._pipeline.changes.publish(database, op)
            elif database is not None:
                self._pipeline.store(database, op)

    def drop_staged(self, databases: Sequence[Database]) -> None:
        """Drop the databases of an unfinished restore. If writes are refused now, the next primary
        does it."""
        for database in databases:
            if self._catalogue.by_id.get(database.number) is database:
                try:
                    self.decide(DROP_DATABASE, database.number, database.name)
                except CommandError:
                    return
                self._log.info("dropped a database of an unfinished restore")

    def end_json_watches(self) -> None:
        """Tell the sessions of the JSON dialect that this node gets no more changes.

        A named session without watches is told too, because its ephemeral keys end while its node
        is cut off.
        """
        pipeline = self._pipeline
        pipeline.commit()
        for database in tuple(self._catalogue.by_id.values()):
            for client in tuple(database.selected):
                if client.page is None or client.audience is None:
                    continue
                if client.held:
                    # Its output waits for a commit that may never come, and so would the message.
                    client.revoked = True
                    client.connection.abort("no primary")
                elif client.watch_count or client.page.name:
                    pipeline.subscriptions.unsubscribe_all(client, database)
                    # Another object interrupts a watch that is not answered yet.
                    client.audience = replace(client.audience)
                    pipeline.tell(client, b"cut-off\n")

    def _remove(self, gone: Database | None, replaced: bool) -> None:
        """Release what belongs to a database that was dropped, or whose name another one has."""
        if gone is not None:
            self._pipeline.connections.database_gone(gone, replaced)
            self._pipeline.streams.work(gone.free())
            self.on_dropped(gone.number)

    def _notify_listed(self, op: Op) -> None:
        """Notify the watchers of a database's key in ``$admin``."""
        name, admin = op[KEY], self._catalogue.admin
        if name.startswith(STAGED):
            return
        entry = admin.find(name)
        if entry is None:
            gone: Op = (None, -1, op[INDEX], 0, DROP_DATABASE, ADMIN_ID, name)
            self._pipeline.notify(admin, gone)
        elif entry[VALUE] is not None:
            self._pipeline.notify(admin, entry)
