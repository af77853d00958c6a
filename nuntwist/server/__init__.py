"""Builds a node from its configuration, and starts and stops it.

This is the only place where all parts meet. Every other module gets the parts it needs as
arguments, and never imports this one.

Life cycle of a node (:class:`~nuntwist.server.service.NodeService`):

1. Lock the data directory; check the log; open the storage of snapshots.
2. Recover: load the snapshots and replay the log.
3. Take part in the replica set (:mod:`nuntwist.server.replicas`); a set of one has its primary at
   once.
4. Listen for clients, and connect to the other members.
5. Run: take snapshots, flush the log, check that no files were deleted
   (:mod:`nuntwist.server.deleted_files`).
6. Stop: hand over to another member, close the listeners, finish the answers, take a last
   snapshot, close the log.

Whatever prevents a start is one sentence in a StartError. ``ready_notice`` announces when the node
serves, and ``notify`` tells systemd that the node is ready or stops.

``plugins`` finds the plugins that are switched on, and checks them. ``workers/`` lets a node use
several cores.

Read ``service`` first: it is a list of the parts in the order in which they are made.
"""
