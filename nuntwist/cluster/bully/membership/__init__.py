"""Which nodes belong to a replica set, and how nodes join and leave.

The list of members is a key of ``$admin``, so it is replicated like any other value. The primary
changes it by one node at a time. A node finds its replica set in its own data, or searches for one
when it starts.

Reading order: ``members`` (the list, the messages, and which of two replica sets remains when they
meet), ``discovery`` (a node finds, creates or joins a replica set), ``member_changes`` (the primary
adds and removes members).

- ``log_integrity``: a member whose log may lack acknowledged entries neither votes nor counts until
  it has them again.
- ``restoration``: nodes that have only snapshots form a new replica set.
- ``outsiders``: reports connected nodes that stay outside this replica set, with advice.
- ``peer_settings``: reports nodes with other plugins or another election.
- ``peers``: the replica set as one node knows it, with one connection to each other node.
"""
