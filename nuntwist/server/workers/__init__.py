"""One node on several cores: the *main process*, and *workers* that it starts.

The main process is the node as it is without workers. A worker is a reader of the same replica set
in a child process, with a data directory of its own that is emptied at each of its starts. It
inherits the listening WebSocket and HTTP sockets, and accepts its share of the new
connections once it has caught up.

::

    main process ── standard input: the plan; EOF ends the worker ──────▶ worker
                 ◀─ standard error: the server log, as JSON ─────────────
                 ◀─ a socket pair: checks, metrics, admins' commands ───▶
                 ◀─ a peer connection, as for any reader ───────────────▶

The main process checks each worker twice a second. It replaces a worker that stays silent, and a
worker that receives no checks reports that the node is not healthy.

- ``supervisor`` starts, restarts and stops the workers. Each runs the whole node, with its
  application, so its program is :mod:`nuntwist.programs.worker`.
- ``balancing`` decides which processes accept new connections.
- ``channel`` carries the calls between the two; ``relay`` runs the commands of operators in the
  main process.
- ``cleaning`` extends ``oplog-clean`` to the files of the workers.
- ``fresh_sessions`` lets a new session see the writes that other processes have acknowledged.
- ``same_history`` lets a worker serve only while its log agrees with that of the main process.
"""
