"""Commits batches of log entries, and decides when clients may see them.

A *turn* is one iteration of the reactor. The log entries of a turn form a *batch*, which is
appended to the log as one record. An entry is *committed* when a majority of the members has stored
it (or NATS or PostgreSQL has, if the log is kept there). It is *visible* when it may be revealed to
clients. That is the case when it is as durable as configured, and with the write concern
``majority`` also committed. Output that depends on an entry is *held* until that entry is visible.

In reading order:

- ``node_state``: the role of this node, and whether it accepts writes and watches.
- ``journal``: the current batch, and the log indexes that track the progress of the log.
- ``log_health``: detects a flush that hangs.
- ``replica_set``: the interfaces that hide the kind of replica set.
- ``concerns``: the write concerns and read concerns of sessions.
- ``stalls``: fails held responses when commits stop.
"""
