"""The sessions of clients: what each may do, what it watches, and what is sent to it.

A *session* is the node's side of one connection: an object of the class ``Session`` (``session``).
A *subscription* is a key that a session watches. The *output* of a session is what it is still to
be sent.

The life of a session::

    connect ──▶ select a database ──▶ watch keys, run commands ──▶ finish ──▶ disconnect
                (use-db, with a token)                  (all answers are sent first)

- ``session``              the state of a session; it does nothing by itself
- ``lifecycle``            connects, ends and disconnects sessions, and selects their databases
- ``subscriptions``        watches keys, turns an operation into events, and limits their memory
- ``topics``               records changes for watchers of the JSON dialect, to be sent later
- ``accounts``             the processor time that addresses and visitors have used recently
- ``eviction``             chooses the connections to close when shared memory is used up
- ``output``               sends replies and events when their operations are visible
- ``audit``                logs logins, and the commands of admins

The caller is :class:`nuntwist.pipeline.pipeline.Pipeline`. It runs the commands of a session, which
add to ``Session.out``; when a batch is in the log it calls ``Delivery.send_batch``. If the
operations are not visible yet, the output waits in ``Session.held``, and ``Delivery.release`` sends
it later.

Read ``session`` first, then ``subscriptions`` and ``output``.
"""
