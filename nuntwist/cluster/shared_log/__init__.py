"""A replica set whose log is stored by an external *engine*: NATS JetStream or PostgreSQL.

The engine alone decides what is committed and which node may write. There are no votes and no list
of members. Amazon MemoryDB has the same design. In this package an *entry* is an entry of the
engine's log, which can carry many entries of a node's own log.

- A node that hears from no primary appends a *claim*. If the engine accepts it, the node is
  primary, and the entry's number is the epoch. There is no lease: each append is conditional on the
  number of the last entry, which fences a deposed primary.
- The primary executes and logs writes as in any replica set. It appends its accumulated records as
  one *batch*, split into *pieces* of one entry each. The batch commits when its last piece is
  stored.
- Every other node is a *follower*. It copies the batches into its own log, so snapshots and resumed
  watches work as in any replica set.
- The primary stores its whole state as a *checkpoint* in a second log, and then trims the main log.

Invariants:

1. A write is acknowledged or shown to a client only after the engine has acknowledged it.
2. At most one append is in flight. A second one could be accepted after another node's claim.
3. If the outcome of an append is unknown, the same bytes are retried at the same number. If the
   append is rejected, the node reads that number: the entry is its own, or the node is deposed.
4. Only a claim makes a node primary; timers affect only liveness. A claim identifies a process.
5. A node claims only after reading the log to its end, and never while it needs a full sync.
6. A claim discards the pieces of an unfinished batch.
7. Each entry contains the checksum of its predecessor, and a gap is never skipped. If the engine
   lacks or contradicts a committed entry, the node stops following, keeps its data and logs why.
8. The main log is never trimmed beyond a complete checkpoint of a committed state.
9. A node installs a checkpoint only while it serves no client.
10. A node neither follows nor claims if the newest entry was written with another cluster secret.
11. No node leads while a marker in the engine says that it has lost committed entries.
12. A process sends no write to a primary until it has seen the log in its own engine grow.

Read the modules in this order:

- ``entries``: the format of the entries.
- ``follower`` and ``appender``: read the engine's log, and append to it as the primary.
- ``member``: decides which role this node has.
- ``peer_statuses``: the status messages between nodes.
- ``catch_up`` and ``checkpoints``: bring a lagging follower up to date.
- ``partitions``: chooses the primary when nodes reach the engine but not each other.
- ``outages``: keeps clients connected while the engine cannot be reached.
- ``slow_commits``: keeps a slow engine from counting as an outage.
- ``losses``: keeps new nodes from serving a log that has lost entries.
- ``copies``: keeps a node on a copy of the engine's data apart from the original.
- ``secret``, ``engine_health`` and ``status``: keep foreign nodes out, and inform operators.
- ``kinds``: opens the engine for a URL, with ``nats``, ``postgresql`` or a plugin.
"""
