"""The state machine of a node, from a parsed request to the log, and from there to the watchers.

The core opens no socket or file, and imports no feature (:mod:`nuntwist.features`). Read ``core``
first: it builds the parts below. Each folder imports only those that are listed before it.

- ``protocol/``    typed requests and results, and the dialects that parse and encode them
- ``sessions/``    the state of one client: its principal, subscriptions and output
- ``commit/``      the node's role, the journal, write concerns, the interface to the replica set
- ``scheduling/``  shares the time of the reactor between clients
- ``watches/``     sends changes to watchers, resumes watches, and caches indexes
- ``pipeline/``    the dispatcher, batches, the state machine, idempotency, fast paths
- ``snapshots/``   copies the databases while writes go on, so that the log can be short
- ``operations/``  what a request can do, in any dialect
"""
