"""Leaderless replication: a database is linked between sites, and each of them takes writes.

A *site* is a node or a replica set with its own log. A *link* joins the databases of one name at
two sites; links may form a chain, a star or a mesh. Only the primary of a site serves its links.
What it merges goes into its log like any write, so its secondaries know nothing of links.

Terms:

- An *origin* is a random name that a site draws each time a node becomes its primary. The id of a
  write is its origin and its log index. So no id is used twice, even if the log goes back.
- *Seen* gives for each origin the highest index that a site has seen.
- An *entry* is what a write leaves in a key: a value, the share of an origin in a counter, or the
  removal of a counter or of a key that the rules look up. Concurrent values all stay until the next
  write. Clients read the *winner*; the others are *losers*, and the key is a *conflict*.
- The *record* of a key holds its entries. A key that was last set at this site needs none.
- In a *round* a site sends the keys that have changed since a *position* in its log, in *pages*.
  For a position that its log does not have, a *full round* lists all keys.
- A *pass* sends one class of keys. Those that the rules look up go ahead of each page of others.
- A *bookmark* says where an interrupted round goes on. Its receiver logs it with each page.
- A *note* holds what a site has seen of one key beyond its seen. The seen of the other site counts
  for all keys only at the end of a round, so the keys that are merged before that need a note.
- The *family* is a random id that linked databases share. It keeps unrelated data apart.

The life of a link::

    dial ──▶ log in ──▶ hello: agree on the family ──▶ start: name the position ──▶ rounds
      ▲                                                                                │
      └──────────────── back-off ◀── lost, silent, refused or malformed ◀──────────────┘

- ``entries``   the rules for values, conflicts and counters; pure
- ``counts``    counted fields, which stay at their site
- ``tombstones`` the limit on the remembered removals of looked-up keys
- ``offers``    the losers of a key, as arbiters get them
- ``site``      the ids in one database: it records local writes, and merges those of other sites
- ``messages``  what two sites send each other, and its checks
- ``passes``    the classes of keys, by what the rules look up
- ``rounds``    which keys a round sends, in which order, and how it resumes
- ``transfers`` the pages that were on their way when a connection broke
- ``exchange``  the rounds in both directions over one connection
- ``status``    the lag and the last problem of a link
- ``dialer``    keeps a connection to another site
- ``service``   all links of a node, while it is primary

Read them in this order. :mod:`nuntwist.database.link_state` lists what is stored.

The merge is that of an observed-remove set without tombstones (Bieniusa et al., "An Optimized
Conflict-free Replicated Set", 2012). tests/simulation has a model of all rules, with a
counterexample for each rule that is left out. Change a rule only together with that model.
"""
