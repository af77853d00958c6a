"""Simulations of whole replica sets with their clients, in one process, under faults.

A *run* is determined by a *seed* and a *plan*, so it can be repeated exactly. The nodes are real.
Their network, disks and clocks are simulated, and one simulated clock drives them all. Clients
write, read and watch, while an *adversary* injects faults: lost connections, crashes, full disks.
*Invariants* are checked after every step. At the end, the run checks that all nodes are equal, that
no acknowledged write is missing, and that the responses are linearizable
(:mod:`tests.simulation.linearizability`).

Each simulated process has a *place*: a number that identifies its host in the simulated network.

``python -m tests.simulation`` runs many seeds, or repeats one that has failed (CONTRIBUTING.md).

Read ``run`` first, which has the steps of a run. Then read:

- the replica set: ``cluster`` (all nodes), ``node``, ``network``;
- the faults: ``plan`` (how many, and which), ``adversary``;
- ``clients``: writers, watchers, arbiters, browsers, query readers, and an operator;
- the checks: ``invariants``, ``acknowledged_writes``, ``conflict_checks``, ``states``,
  ``engine_checks``;
- ``late_copies``: runs in which a write arrives long after its retry;
- ``sites``: runs of linked databases, which use the same nodes and network.
"""
