"""A replica set: several nodes hold the same log, and one of them, the primary, writes it.

Terms:

- *primary* and *secondary*: the leader and the followers of Raft. Clients may write to any node; a
  secondary forwards writes to the primary.
- *epoch*: the term of Raft. At most one node is primary in an epoch. In the log an epoch is a
  number and a random *origin*.
- *commit index*: a majority of the members has the log up to this index on disk. Committed entries
  can no longer be lost. Secondaries apply only these.
- *heartbeat* and *lease*: the primary sends heartbeats, and serves only while a majority has
  answered within the lease.
- *member* and *learner*: a member votes and counts for a majority. A new node is a learner until it
  has the whole log.
- *full sync*: a secondary replaces all it holds by the state of the primary, because its log cannot
  be continued.

Life cycle of a node::

    discovery ──▶ election ──won──▶ primary:   sends its log, counts acknowledgements, commits
                     ▲     └─lost─▶ secondary: compares logs, appends what the primary sends
                     │                            │ logs diverge where that cannot be truncated
                     └──── primary lost ◀─────────┴──▶ full sync

Read :mod:`nuntwist.cluster.member` first: it builds the parts, and tells them of each event. They
share three objects: ``Peers`` (the members and the connections), ``Voter`` (the hard state and the
election) and ``Replica`` (the log and the state). Then the folders:

1. ``replication/``: the log on its way from the primary to the secondaries, and the commit index.
2. ``election/``: finds the primary.
3. ``membership/``: which set a node belongs to, and how nodes join and leave.
4. ``full_sync/``: the whole state, sent and installed.
5. ``forwarding/``: writes on a secondary, executed once by the primary.
6. ``transport/``: handshake and messages on a connection between two nodes.

- ``log``: all that the state machine sees of this.
- ``hand_over``: a primary that stops, steps down or cannot write.
- ``status``: answers the commands for operators; ``waiting_messages`` tells them in the log what a
  node waits for.
"""
