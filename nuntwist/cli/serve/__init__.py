"""``nun-db serve``: runs an application in production, on one port. In reading order:

- ``command`` checks the settings, and replaces its process with the restart loop.
- ``restart_loop`` runs the node, forwards signals to it, and starts it again if it exits.
- ``node`` is the program of that node, and ``served_node`` is its service.
- ``accounts`` is the node's child service that runs the accounts server.
- ``restore_request`` is how ``restore-app`` asks for a restore.
- ``restore`` is the program that runs it, before the node starts.

An *instance* is one of several such servers that keep their data in PostgreSQL (``NUN_OPLOG``):

- ``instance_settings`` refuses the settings with which data would land on a local disk.
- ``instance`` is its node; ``peer_port`` is where the other instances reach it.
- ``stored_set`` reads from PostgreSQL whether the replica set has data, an unfinished restore,
  or a loss of writes. ``lost_writes`` empties the data directory once such a loss is accepted.
"""
