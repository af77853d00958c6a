"""The data of a node, in memory: databases with their keys, versions, lifetimes and quotas.

An *entry* is what a key holds: the operation that set it (:mod:`nuntwist.base.log_entry`), with its
value, version, index and stamp. A removed key leaves a *tombstone* until the removal is visible.
Entries are replaced, never changed, so they can be read in slices while writes go on.

The ``Catalogue`` contains all databases by name and by id. ``Catalogue.apply`` changes the state by
one operation, and ``Database.store`` by one operation on a key. Both cannot fail and depend on
nothing but the operation: what may be refused was refused before. So each node that applies the
same log has the same state.

- ``database``, ``catalogue``  one database, and all of them
- ``versions``               which version a write gets, and when it conflicts
- ``json_values``            stored texts as JSON values; keys and versions of the JSON dialect
- ``lifetimes``              keys that end by themselves
- ``link_state``             what a database remembers of the sites that it is linked with
- ``patterns``               the patterns of the classic language
- ``limits``                 quotas of databases, and all other limits of a node
- ``key_order``, ``ranges``  the keys in order, and ranges of them
- ``member_order``           some keys in the order of a member of their values
- ``queries``, ``window``    the answer of a query, and that of a live query
- ``listing``                the classic listing of many keys, in slices
- ``view``                   reads a database as it was at one moment, for snapshots and backups;
  computes the checksum that the nodes of a set compare
- ``clock_skew``             warns if the clocks of two nodes differ

Which orders exist, and their limits, is decided in :mod:`nuntwist.watches.order_cache`.

Read ``database`` first, then ``catalogue``. Nothing here reads a clock, a file or a socket.
"""
