"""A replica set: several nodes hold the same log, and one of them, the primary, writes it.

Terms:

- *primary* and *secondary*: the leader and the followers of Raft. Clients may write to any node; a
  secondary forwards writes to the primary.
- *reader*: a secondary that never votes and never becomes primary.
- *epoch*: the term of Raft. At most one node is primary in an epoch. In the log an epoch is a
  number and a random *origin*.
- *committed*: such an entry can no longer be lost. Secondaries apply only these.
- *full sync*: a secondary replaces all it holds by the state of the primary, because its log cannot
  be continued.

There are two kinds of sets. They differ in who is primary, and in when an entry is committed:

- ``bully/``: the nodes vote, and the primary sends them its log. This is the default.
- ``shared_log/``: an outside engine keeps the log, and so judges who writes.

All else is common to both:

- ``peers``: the connections to other nodes; ``transport/`` has their handshake and their frames.
- ``replica``: how entries of the primary reach the log and the state of this node.
- ``log``: all that the state machine sees of a set.
- ``hard_state``: the id of this node, and what it must remember of its set.
- ``services``: builds the following parts, and tells them of each change.
- ``forwarding/``: writes on a secondary, executed once by the primary.
- ``full_sync/``: the whole state, sent and installed.
- ``staleness``: whether the state of this node is current.
- ``readiness``: whether this node can take writes.
- ``read_index``: linearizable reads.
- ``arbiters``: which databases have an arbiter on any node.
"""
