"""A set whose log is kept by an outside engine, which alone decides what is committed and who
writes.

There are no votes and no members. Amazon MemoryDB is built in this way.

- A node that hears no primary appends a *claim*. The number of an accepted claim is the epoch.
  There is no lease: each append is conditional on the end of the log, and that is the fence.
- The primary decides and logs as in any set. It sends all that has gathered as one *batch*, in
  *pieces*; the acknowledgement of the last piece commits it.
- Every node copies the batches into its own log, so snapshots and resumed watches work unchanged.
- The primary stores its whole state as a *checkpoint* in a second log, and then trims the first.

Invariants:

1. A client hears of a write only after the engine has acknowledged it.
2. One append is in flight, never more. A later one could be accepted behind another node's claim.
3. After an unclear result the same bytes are sent for the same place. After a refusal the node
   reads that place: the entry is its own, or it is deposed.
4. Only a claim makes a primary; timers affect only speed. A claim names a process.
5. A node claims only at the end of the log, and never while it needs another state.
6. A claim discards the pieces of an unfinished batch.
7. Each entry has the checksum of the one before it, and a hole is never skipped. If the engine
   lacks or contradicts what a node saw committed, the node stops, keeps its data and says so.
8. Nothing is trimmed beyond a complete checkpoint of a committed state.
9. A node installs a checkpoint only while no client is served.
10. A node takes no entry, and never claims, if the newest entry was written with another secret.

Read ``entries`` first, then ``follower`` and ``appender`` (the two roles), ``member`` (which role a
node has), ``partitions``, ``checkpoints``, ``secret``, ``engine_health`` and ``status``. ``kinds``
finds the engine: ``nats`` or ``postgresql``.
"""
