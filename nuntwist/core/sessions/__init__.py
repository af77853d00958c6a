"""The sessions of clients: what each may do, what it watches, and what is sent to it.

A *session* is the node's side of one client connection. A *subscription* is a key, a pattern or a
live query that a session watches. The *output* of a session is the bytes not yet sent to it.
A *visitor* is a client whose rights come from the rules of its database, such as a browser.

The life of a session::

    connect ──▶ select a database ──▶ watch keys, run commands ──▶ finish ──▶ disconnect
                (use-db, with a token)                  (all responses are sent first)

The path of a request and its response, which skip each stage where they have nothing to wait for::

    socket ──▶ backlog ──▶ run ──▶ parked ──▶ current batch ──▶ held ──▶ ready ──▶ socket
               └─ Input ─┘         └──────────── Output: one queue ──────────┘
    waits for: no blocking         its own    the write of      a visible  its turn
               reason              changes    the log           log index

In reading order:

- ``session``        the state of one session
- ``identity``       who its client is, and the selected database
- ``watch_set``      what it watches
- ``input``          its requests that have not run, and every reason why it is not being read
- ``output``         its queue of responses and events, and when each is sent
- ``closing``        whether it is being closed, and why
- ``lifecycle``      connects, closes and disconnects sessions, and selects their databases
- ``subscriptions``  registers watches, turns a log entry into events, and limits watch memory
- ``delivery``       sends responses and events once the log entries they depend on are visible
- ``flow_control``   finds by pings the slow lines, on which watches must skip states
- ``slow_readers``   closes the sessions whose clients read too slowly
- ``topics``         records changes for watchers of the JSON dialect, to be sent later
- ``backlogs``       records which keys the lagging ones among those watchers lack
- ``query_results``  the results of query functions, and what each has read
- ``watch_rights``   finds the watches that a visitor has lost or gained the right to
- ``watch_guards``   detects when a rule condition on which such a right depends may have changed
- ``watch_memory``   counts the memory of all watches
- ``eviction``       chooses the connections to close when a shared memory limit is exceeded
- ``cpu_usage``      the CPU time that IP addresses and visitors have used recently
- ``audit``          the audit log of logins and admin commands

:class:`nuntwist.core.pipeline.pipeline.Pipeline` runs the commands of a session, which append their
responses to its output. When a batch is in the log, the pipeline calls ``Delivery.send_batch``. If
its log entries are not *visible* yet (durable and replicated as configured), the output is held
until ``Delivery.release`` sends it. A response waits for all log entries so far, unless its
operation declares that it needs fewer (``DeclaredOperation.awaits_log``).
"""
