"""The nodes that ``nun-db serve`` (:mod:`nuntwist.cli.serve`) runs.

- ``served_node`` lists the parts of the node on one machine, such as the accounts server.
- ``restore_request`` is how ``restore-app`` asks that node for a restore.
- ``accounts_supervisor`` is the service that runs the accounts server.
- ``accounts_check`` refuses to serve keys whose accounts were lost.
- ``restored_accounts`` switches to the accounts that a restore has unpacked.

An *instance* is one of several such nodes that keep their data in PostgreSQL (``NUN_OPLOG``):

- ``instance`` lists its parts; ``peer_port`` is where the other instances reach it.
- ``stored_set`` reads from PostgreSQL whether the replica set has data, an unfinished restore,
  or a loss of writes. ``lost_writes`` empties the data directory once such a loss is accepted.
"""
