"""The state machine of a node: it runs calls, logs what they change, and answers.

The outside engines that ``NUN_OPLOG`` names are not here, but in
:mod:`nuntwist.cluster.shared_log`.

The way of ``set k v`` from a socket to the log and to the watchers of ``k``:

1. :mod:`nuntwist.net` cuts the received bytes into lines and calls ``Pipeline.receive``
   (``pipeline``).
2. ``fast_path`` and ``fast_path_json`` take plain ``get`` and ``set``. For all else the
   ``Dispatcher`` (``dispatch``) lets the dialect parse the line, finds the operation in the
   ``registry``, enforces what that declares, and runs it (:mod:`nuntwist.operations`).
3. The writer checks the write, and calls ``StateMachine.change`` (``state_machine``). The operation
   gets an index and joins the *batch* (``journal``), and is applied to the database in memory. The
   change is added to the output of each session that watches ``k``, and ``ok`` to that of the
   writer.
4. At the end of the *turn*, one round of the reactor (``scheduler``), ``Batches.commit``
   (``batches``) appends the batch to the log of the set (``replica_set``), as one record.
5. ``Delivery`` (:mod:`nuntwist.sessions.output`) sends each session its output with one write, as
   soon as the operations that the output depends on are *visible*.

An operation is *visible* when clients may know of it: when it is in the log, as durable as
configured, and with the write concern ``majority`` also *committed*, which means that a majority of
the members has it. What was decided is never undone in memory (``journal`` says why).

Beside that way:

- ``blocking``, ``concerns``   calls that wait for a hash, a disk, a majority or the primary
- ``stalls``                   answers the calls that wait for a commit which does not come
- ``long_answers``             the classic listing of a large database, in slices
- ``retries``                  numbered writes run once, and in order
- ``scheduler``, ``fair_queue`` whose work runs next, when more waits than fits into a turn
- ``changes``, ``catch_up``  send watchers of the JSON dialect what has changed: live ones, and
  those that are behind; ``notifications`` makes the messages of both
- ``history``                  what a returning watcher has missed
- ``order_cache``              builds, shares and drops the orders that queries need
- ``revocation``               ends sessions and watches that are no longer allowed
- ``arbitration``              sends conflicts to arbiters
- ``recovery``                 loads snapshots and replays the log at a start

:mod:`nuntwist.cluster.bully.replication` applies the operations of a primary with the same
``StateMachine``. Read ``pipeline`` first, then ``dispatch`` and ``journal``;
:mod:`nuntwist.server.node` shows how the parts are put together.
"""
