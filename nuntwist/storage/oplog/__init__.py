"""The operation log of a node: every accepted change, in one total order.

Terms. A *log entry* is one change (:mod:`nuntwist.base.log_entry`). Entries have consecutive *log
indexes* starting at 1. A *record* is one encoded batch of entries, and is atomic in a crash. A
*segment* is a file of records. The log is a sequence of segments, and only the last, *active* one
is appended to. If the log continues a snapshot from elsewhere, its *base* is the position before
its first entry.

Life cycle of a log (:class:`~nuntwist.storage.oplog.log.FileOplog`):

1. ``open`` verifies every record. It truncates the active segment at an incomplete last record (a
   *torn tail*), or at a record with sectors of zeros (a *torn write*), unless that is known to
   have been flushed. With any other damage or gap, the node does not start.
2. ``append`` writes a batch as one record. ``append_records`` writes the records of another node,
   byte for byte. If each batch is flushed, records replace zeros (the segment's *padding*).
3. A full segment is flushed to the disk in a thread, and the next one is created.
4. When snapshots cover the oldest segments and the log is over its limit, ``forget`` removes them.
5. ``cut`` truncates the log of a node that has entries which the other replicas do not have.
   The removed entries are saved in a file.

To survive a full disk, the log preallocates space, and sets ``refusal`` when it cannot. New writes
are then refused before they are applied.

The rest of the node uses the log through the interface :class:`nuntwist.interfaces.IOplog`.

Read the modules in this order:

- ``record``: the format of a record; ``torn_writes``: what a power cut can leave of one.
- ``segment``: one file of the log; ``flushed_index``: how far the log is known to be on disk.
- ``contents``: reads the log; ``log``: opens it, appends to it, flushes it and truncates it.
- ``kinds``: finds the log of a plugin.
- ``inspect`` and ``repair``: implement ``nun-db oplog``; a node does not use them.
"""
