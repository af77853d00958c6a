"""An engine that lets the nodes of one machine share their log in an SQLite file.

    NUN_OPLOG=sqlite:///tmp/log.db twistd -n nundb

It blocks the node while it waits for the disk. An engine for production uses Twisted's networking
or a thread.
"""

import sqlite3

from twisted.internet.defer import execute
from twisted.internet.task import LoopingCall
from twisted.plugin import IPlugin
from zope.interface import implementer

from nuntwist.interfaces import Engine, ISharedLog, ISharedLogKind, LogPage

TABLE = "CREATE TABLE IF NOT EXISTS entries (log, number, data, PRIMARY KEY (log, number))"
# A trim never removes the newest entry, so that entry marks the end of the log.
LAST = "SELECT coalesce(max(number), 0) FROM entries WHERE log = :log"
APPEND = f"INSERT INTO entries SELECT :log, :n + 1, :data WHERE ({LAST}) = :n RETURNING 1"
READ = "SELECT number, data FROM entries WHERE log = :log AND number > :n ORDER BY number LIMIT 1"
TRIM = "DELETE FROM entries WHERE log = :log AND number < :n"


@implementer(ISharedLog)
class SqliteLog:
    def __init__(self, db, name, reactor):
        self.db = db
        self.name = name
        self.followers = []
        self.poll = LoopingCall(lambda: [tell(self.last(), None) for tell in self.followers])
        self.poll.clock = reactor

    def run(self, statement, **values):
        return self.db.execute(statement, {"log": self.name, **values}).fetchall()

    def last(self):
        return self.run(LAST)[0][0]

    def append(self, after, data):
        return execute(self.run, APPEND, n=after, data=data).addCallback(bool)

    def read(self, after, limit):
        return execute(self.run, READ, n=after).addCallback(lambda rows: LogPage(self.last(), rows))

    def follow(self, tell):
        self.followers.append(tell)
        if not self.poll.running:
            self.poll.start(0.02, now=False)

    def trim(self, before):
        return execute(self.run, TRIM, n=before).addCallback(lambda _: None)


@implementer(IPlugin, ISharedLogKind)
class Sqlite:
    name = "sqlite"

    def open(self, url, set_name, reactor):
        path = url.removeprefix("sqlite://")
        db = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
        db.execute(TABLE)
        logs = [SqliteLog(db, f"{set_name}/{kind}", reactor) for kind in ("entries", "checkpoints")]

        def close():
            for log in logs:
                if log.poll.running:
                    log.poll.stop()
            db.close()

        return Engine(*logs, close, f"SQLite at {path}", ["The log has one copy."])


sqlite = Sqlite()
