"""Simulations: whole replica sets with their clients, in one process, under faults.

A *run* is made from a *seed* and a *plan*, and does the same each time. The nodes are real; their
network, disks and clocks are simulated, and all time is one clock. Clients write, read and watch,
while an *adversary* causes faults: lost connections, crashes, full disks. After every step
*invariants* are checked, and at the end whether all nodes are equal, whether no acknowledged write
is missing, and whether the answers are linearizable (:mod:`tests.simulation.linearizability`).

``python -m tests.simulation`` runs many seeds, and repeats one that has failed
(docs/testing.md).

Read ``run`` first: the steps of a run. Then:

- the set: ``cluster`` (all nodes), ``node``, ``network``;
- the faults: ``plan`` (how many, which), ``adversary``;
- ``clients``: writers, watchers, arbiters, pages, readers of queries, and an operator;
- the checks: ``invariants``, ``acknowledged_writes``, ``conflict_checks``, ``states``,
  ``engine_checks``;
- ``sites``: runs of linked databases, which use the same nodes and network.
"""
