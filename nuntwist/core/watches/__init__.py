"""Sends changes to watchers of the JSON dialect, resumes their watches, and caches indexes.

A watch in the JSON dialect is a promise about state, not a queue of events: several changes of a
key may be merged into one. (Classic watchers get one event per write, from
:mod:`nuntwist.core.sessions.subscriptions`.)

- A *position* identifies a point in the log. A client that was sent a position has the state of its
  watched keys at that point, and can resume from it after a reconnect.
- A *topic* is a key, pattern or live query with its watchers
  (:mod:`nuntwist.core.sessions.topics`).
- A *window* is the current result of a live query, or of a query function.
- A *pass* sends the recorded changes of one topic to its watchers.
- A session is *behind* if passes skip it, and it is brought up to date separately. On a slow line
  (:mod:`nuntwist.core.sessions.flow_control`), that waits until earlier output has arrived.
- An *index* is an in-memory list of keys, sorted by name or by a field of their values.

In reading order:

- ``send_changes``   runs the passes
- ``catch_up``       brings sessions that are behind up to date
- ``catch_up_state`` what one such session has yet to be sent
- ``step_writer``    writes the messages of one step of a catch-up
- ``chunk_cache``    lets their catch-ups share encoded chunks of keys
- ``large_steps``    lets them take turns at sending much at once
- ``query_reruns``   runs query functions again when their results are stale
- ``notifications``  encodes the messages, and delivers published messages
- ``resume``         positions, and the keys that have changed since one
- ``index_cache``    builds, shares and evicts the indexes that queries need
"""
