"""A replica set: several nodes hold the same log, and one of them, the primary, writes it.

Terms:

- *primary* and *secondary*: Raft's leader and followers. Clients may write to any node; a secondary
  forwards writes to the primary.
- *reader*: a secondary that never votes and never becomes primary.
- *node alone*: a node that is configured without other nodes. It runs as a replica set of one.
- *epoch*: Raft's term. At most one node is primary in an epoch. The log stores 64 random bits with
  the number of each epoch, because a node that is restored from a backup reuses numbers.
- *committed*: said of an entry that can no longer be lost. Secondaries apply only such entries.
- *in sync*: said of a secondary whose log matches the primary's and receives its new entries.
- *full sync*: a secondary that cannot catch up from the log replaces its state with the primary's.

There are two kinds of replica set. They differ in how the primary is chosen and when an entry
commits:

- ``bully/``: the nodes elect the primary, which sends them its log. This is the default.
- ``shared_log/``: an external engine stores the log, and fences old primaries.

Both kinds use the other modules. Read them in this order:

- ``peers/``: the connections to other nodes.
- ``replica``: appends the primary's entries to this node's log, and applies them to its state.
- ``log``: the interface through which the state machine uses the replica set.
- ``hard_state``: the node id, and what else must survive a restart.
- ``services``: builds the parts below, and notifies them of changes in the replica set.
- ``forwarding/``: sends the writes of a secondary's clients to the primary, which runs each once.
- ``full_sync/``: sends and installs the whole state.
- ``staleness``: whether the state of this node is current.
- ``readiness``: whether this node can accept writes.
- ``read_index``: linearizable reads.
- ``arbiters``: which databases have an arbiter on any node.
- ``status``: the status that operators see.
"""
