"""Leaderless replication: a database is linked between sites, and every site accepts writes.

A *site* is a node or a replica set with its own log. A *link* connects the databases of the same
name at two sites; links may form a chain, a star or a mesh. Only the primary of a site runs its
links. It logs merged changes like any other write, so its secondaries need no code for links.

Terms:

- A *replica id* is a random id that a site generates each time a node becomes its primary.
- A *dot* identifies a write by its replica id and its log index. Dots are never reused, even if a
  site loses the end of its log, because the next primary has a new replica id.
- A *version vector* maps each replica id to the highest log index that a site has written or
  merged. The vector *covers* a dot if the log index of the dot is not higher.
- An *entry* (not to be confused with a log entry) is the state that one write leaves in a key: a
  value, the PN-counter total of one replica id, or a tombstone.
- Concurrent values are all kept until the next write. Clients read the *winner*; the other values
  are its *siblings* (``losers`` in JSON), and the key is a *conflict*.
- The *record* of a key is a hidden key that stores its entries. A key that was last set at this
  site normally needs no record, because its log entry implies the dot.
- A *looked-up key* is a key whose existence or field the rules test, such as ``members/ann``.
- In a *sync*, a site sends the keys that have changed since a *position* in its log, in *chunks*.
  If its log does not contain that position, it sends a *full listing* of all keys.
- A sync sends *key groups* in order: those of looked-up keys go ahead of each chunk of other keys.
- A *bookmark* marks where an interrupted sync resumes. The receiver logs it with each chunk.
- A *context* is the version vector of a single key. A key that is merged during a sync needs one,
  because the vector of the database advances only when the sync is complete.
- The *lineage id* (``family`` in JSON and on the wire) is a random id that linked databases share.
  It prevents unrelated databases from being merged.
- An *exchange* is the conversation between two sites over one connection.

The life cycle of a link::

    dial ──▶ log in ──▶ hello: agree on the lineage id ──▶ start: send the position ──▶ syncs
      ▲                                                                                   │
      └───────────────── back-off ◀── lost, silent, refused or malformed ◀────────────────┘

Read the modules in this order:

- ``feature``             adds the parts below to a node
- ``crdt``                the CRDT for values, conflicts and counters, as pure functions
- ``counts``              counted fields, which each site computes for itself
- ``messages``            the messages between two sites, and their validation
- ``key_groups``          divides the keys into groups, by what the access rules look up
- ``site``                one linked database: records local writes, and merges remote ones
- ``site_registry``       the linked databases of a node, for the epoch that it leads
- ``writes``              passes the changes of the writer to their site
- ``tombstones``          deletes tombstones that are too old or too many
- ``sync``                which keys a sync sends, in which order, and how it resumes
- ``interrupted_chunks``  the chunks that were in flight when a connection broke
- ``status``              the lag and the last problem of a link
- ``exchange``            runs the syncs in both directions over one connection
- ``dialer``              maintains an outgoing connection to another site
- ``service``             starts and stops all links of a node
- ``operations``          creates, removes and inspects links and conflicts, for the admin
- ``results``, ``metrics``  what those operations return, and what Prometheus reads

:mod:`nuntwist.model.link_state` lists the hidden keys.

The merge is that of an observed-remove set without tombstones (Bieniusa et al., "An Optimized
Conflict-free Replicated Set", 2012). tests/simulation/sites has a model of the algorithm, with a
counterexample for each rule that is left out. Change a rule only together with that model.
"""
