"""Builds the database of a node from its configuration, and starts and stops it.

This is the only package where all parts of the database meet. The modules below it get the parts
that they need as arguments. The life cycle of a node is:

1. Lock the data directory; check the log; open the snapshot storage.
2. Recover: load the snapshots and replay the log.
3. Join the replica set; a node alone is a replica set of one, and is primary at once.
4. Listen for clients, and connect to the other members.
5. Run: take snapshots, flush the log, check that no files were deleted.
6. Stop: hand over to another member, close the listeners, send the last responses, take a last
   snapshot, close the log.

A start that fails raises StartError with one sentence for the operator.

In reading order:

- ``service`` runs the life cycle, and the phases of ``service_parts`` extend it.
- ``data_loading`` is the step that recovers; ``thread_pools`` run what would block the reactor.
- ``client_ports`` opens the ports, and disconnects their clients at the stop.
- ``admin_password`` gives a node without credentials the local password.
- ``fatal_errors`` ends the process if the log or the state can no longer be trusted.
- ``process_setup`` keeps an application's threads and forks from delaying the exit, and
  ``resolver`` from delaying name resolution.
- ``node`` adds the features to the core; ``replicas`` builds the replica set.
- ``copies`` keeps a node with a copied data directory from changing its original.
- ``volume_check`` refuses a container that would lose the data.
- ``memory_budget`` divides the memory of the machine among data, indexes and clients.
- ``configured_limits`` derives the limits from the settings.
- ``backends`` creates the storage and the log; ``plugin_backends`` wraps those of a plugin.
- ``peer_endpoint`` connects to the address of another node.
- ``deployment`` stores a rules file when a single node starts.
- ``logger`` writes the server log and the audit file; ``python_logging`` adds ``logging`` to it.
- ``tac_observer`` sends the server log to the observer of a .tac file instead.
- ``ready_notice`` announces that the node serves clients; ``notify`` sends that to systemd, to
  ``nun-db dev`` or to a pytest fixture.
- ``deleted_files`` detects that files of the data directory were deleted.
- ``memory_warning`` logs that the data is close to its memory limit.
- ``slow_steps`` logs what was running when the reactor was blocked.
- ``workers/`` lets a node use several cores.
- ``children/`` supervises child processes.
- ``restore_node`` is the program of the private node that receives an offline restore.
"""
