"""The data of a node, in memory: databases with their keys, versions, lifetimes and quotas.

A key's *entry* is the log entry that last set it (:mod:`nuntwist.base.log_entry`), with its value,
version, log index and timestamp (*stamp*). A removed key leaves a *tombstone* until the removal is
visible to clients. Entries are immutable, so they can be read in slices while writes continue.

The ``Catalogue`` contains all databases, by name and by id. ``Catalogue.apply`` applies any log
entry, and ``StoredDatabase.store`` applies an entry for one key. Both are deterministic and cannot
fail, because all checks were made before the entry was logged. So all nodes that apply the same log
have the same state.

- ``database``, ``catalogue``  one database, and all databases of a node
- ``versions``                 which classic version a write gets, and when it conflicts
- ``json_values``              stored texts as JSON values; keys and versions of the JSON dialect
- ``json_limits``              the limits on the depth and the numbers of a JSON value
- ``json_errors``              the causes of invalid JSON that the decoder does not name
- ``lifetimes``                the TTLs and owners of expiring and ephemeral keys
- ``expired_responses``        which writes have run, of sessions whose saved responses have expired
- ``jobs``                     the stored jobs, indexed by state, due time and address
- ``link_state``               a database's replication state with linked sites
- ``file_records``             the records of uploaded files
- ``prefixes``                 finds the watched prefixes of a key
- ``key_index``, ``ranges``    the index of keys in sorted order, and key ranges
- ``queries/``                 queries, live queries and long listings
- ``view``                     point-in-time views for snapshots and backups, and the state checksum
- ``clock_skew``               warns if the clocks of two nodes differ
- ``access/``                  principals, their policy, the rules for visitors, and tokens
- ``plugin_arguments/``        the classes that the node passes to plugins

:mod:`nuntwist.core.watches.index_cache` decides which indexes are built, and limits their memory.

Read ``database`` first, then ``catalogue``. Nothing here opens a file or a socket.
"""
