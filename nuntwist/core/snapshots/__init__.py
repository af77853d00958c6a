"""Takes the snapshots of a running node. :mod:`nuntwist.storage.snapshots` explains their terms.

Life cycle of a snapshot:

1. :class:`~nuntwist.core.snapshots.schedule.Schedule` starts a round: after
   ``NUN_DECLUTTER_INTERVAL``, when the log has grown by a quarter of its limit, or as a retry.
2. :class:`~nuntwist.core.snapshots.snapshotter.Snapshotter` reads each database in slices, one
   per reactor iteration, while clients continue to read and write.
3. It writes a delta, or sometimes a new base. The keys come from a point-in-time view
   (:mod:`nuntwist.model.view`), so the snapshot is consistent without the log.
4. It waits until all writes in the snapshot are committed and the log is flushed, and only then
   commits the snapshot. A snapshot therefore never contains a write that the log may lose.
5. The log removes the segments that all snapshots cover. ``cleaning`` removes all of them on
   request.

Read ``snapshotter`` first, then ``schedule``. ``backup`` reads databases as of one log index into
an archive, for a backup, a full sync or a checkpoint.
"""
