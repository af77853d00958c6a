"""Snapshots: the databases of a node as files or objects, so that the log can be short.

Terms. A *snapshot* holds the entries of one database, up to an index of the log. It is split into
*partitions* by a hash of the key, and a *manifest* names its partitions. A *round* takes a snapshot
of each database that has changed, and of ``$admin`` at the end. A *storage* keeps snapshots: on the
disk, in S3 or in memory (:mod:`nuntwist.storage.snapshots.stores`).

Life cycle of a snapshot:

1. :class:`~nuntwist.storage.snapshots.schedule.Schedule` starts a round: after
   ``NUN_DECLUTTER_INTERVAL``, when the log has grown by a quarter of its limit, or again after a
   failure.
2. :class:`~nuntwist.storage.snapshots.snapshotter.Snapshotter` goes through the databases, one
   after the other, a slice a turn, while clients read and write.
3. It writes the partitions that have changed. So its entries are from slightly different moments;
   the log after the index at which it began corrects that.
4. It waits until everything in the snapshot is committed and the log is flushed, and then commits
   the snapshot. So a snapshot never holds what the log may lose.
5. The log removes segments that all snapshots cover.

A start loads the snapshots and replays the log after them (``nuntwist/storage/recovery.py``).

Read ``snapshotter`` first.
"""
