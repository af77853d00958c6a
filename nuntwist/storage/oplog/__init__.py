"""The log of a node: every operation that was decided, in one total order.

Terms. An *operation* is one change (:mod:`nuntwist.base.log_entry`). Operations have dense indexes
from 1. A *record* is one batch of operations as bytes: after a crash all of them are there, or
none. A *segment* is a file of records; the log is a row of segments, and only the last one is
*active*, that is, appended to. The *base* is the position before the first operation, where the log
does not begin with index 1.

Life cycle of a log (:class:`~nuntwist.storage.oplog.log.FileOplog`):

1. ``open`` checks every record. A torn record at the very end is cut off, because no client was
   told that it was written. Any other damage, and any gap, stops the start.
2. ``append`` writes a batch as one record. ``append_records`` writes records of another node, byte
   for byte.
3. A full segment is flushed to the disk in a thread, and the next one begins.
4. When snapshots cover the oldest segments and the log is over its limit, ``forget`` removes them.
5. ``cut`` removes the end of the log on a node that has operations which the rest of its set does
   not have. The removed operations are kept in a file.

*A full disk* is handled in ``log``: the log reserves room ahead, and sets ``refusal`` when it
cannot. New writes are then refused before they are decided.

The engine calls the log through the interface :class:`nuntwist.interfaces.IOplog`.

Read the modules in this order:

- ``record``: the format of a record; ``segment``: one file; ``log``: the whole log.
- ``inspect`` and ``repair``: behind ``nun-db oplog``; the node itself does not use them.
"""
