"""The request pipeline of a node: it runs calls, logs what they change, and responds.

The path of a write of ``k`` to the log and its watchers (docs/architecture.md names each call):

1. :mod:`nuntwist.net` splits the received bytes into lines and calls ``Pipeline.receive``.
2. In a database without rules, a *fast path* does this step and the next for a plain ``set``.
   Other writes take the *general path*: the ``Dispatcher`` parses the line, looks up the operation,
   checks what the operation requires, and runs it (:mod:`nuntwist.core.operations`).
3. The operation validates the write, and calls ``StateMachine.change``. This creates a log entry,
   adds it to the current *batch*, and applies it to the database in memory. An event is added to
   the output of each session that watches ``k``, and ``ok`` to that of the writer.
4. At the end of the *turn*, one iteration of the reactor, ``Batches.commit`` appends the batch to
   the log as one record (:mod:`nuntwist.core.commit`).
5. ``Delivery`` (:mod:`nuntwist.core.sessions.delivery`) sends each session its output in one write,
   as soon as the log entries that the output depends on are *visible*.

A log entry is *visible* when it may be revealed to clients: it is in the log, as durable as
configured, and, with the write concern ``majority``, also *committed*, which means that a majority
of the members has it. An applied entry is never undone in memory.

In reading order:

- ``pipeline``                       receives the input of sessions, and creates the parts below
- ``dispatch``                       parses, authorises and runs one call
- ``registry``                       the operations, commands and methods of a node
- ``state_machine``                  applies log entries, both on a primary and on a secondary
- ``batches``                        collects output, commits the batch, and sends what waited for
                                     it
- ``fast_path``, ``fast_path_json``  plain reads and writes of each dialect, without the dispatcher
- ``blocking_calls``                 calls that wait: for password hashing, the disk, a majority or
                                     the primary
- ``latency``                        measures the response times of reads and writes
- ``long_responses``                 sends the classic ``keys`` listing of a large database in
                                     slices
- ``idempotency``                    makes retried writes run once, and in order
- ``saved_responses``                the responses of one session, as the idempotency table stores
                                     them
- ``response_eviction``              evicts responses from that table, and records what has run
- ``response_expiry``                drops the responses that were saved for retries, after an hour
- ``revocation``                     ends sessions and watches that are no longer allowed
- ``arbitration``                    sends conflicts to the clients that resolve them
"""
