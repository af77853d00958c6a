"""The state machine of a node: it runs commands, logs what they change, and answers.

The way of ``set k v`` from a socket to the log and to the watchers of ``k``:

1. :mod:`nuntwist.net` cuts the received bytes into lines and calls ``Pipeline.receive``
   (``pipeline``).
2. ``fast_path`` takes plain ``get`` and ``set``. For all other commands the ``Dispatcher``
   (``dispatch``) parses the line, checks permissions and calls the handler in
   :mod:`nuntwist.operations`.
3. The handler calls ``Pipeline.change``. The operation gets an index and joins the *batch*
   (``journal``), and is applied to the database in memory. The event ``changed`` is added to the
   output of each session that watches ``k``, and ``ok`` to that of the writer.
4. At the end of the *turn*, one round of the reactor, ``Pipeline.commit`` appends the batch to the
   log of the set (``replica_set``), as one record.
5. ``Delivery`` (:mod:`nuntwist.sessions.output`) sends each session its output with one write, as
   soon as the operations that the output depends on are *visible*.

An operation is *visible* when clients may know of it: when it is in the log, as durable as
configured, and with the write concern ``majority`` also *committed*, which means that a majority of
the members has it. What was decided is never undone in memory (``journal`` says why).

A *blocking command* waits for something (a password hash, a disk) or changes the session itself. It
is in no batch with other commands, and the commands behind it wait (``blocking``). Long answers and
other long work are done in slices (``background``). ``access`` ends sessions and subscriptions that
are no longer allowed.

Other ways into the same state machine: :mod:`nuntwist.cluster.replication` applies the operations
of a primary with the same ``StateMachine`` (``apply``), and ``recovery`` loads snapshots and
replays the log at a start.

Read ``pipeline`` first, then ``dispatch`` and ``journal``; :mod:`nuntwist.server.node`
shows how the parts are put together.
"""
