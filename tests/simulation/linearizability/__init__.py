"""Checks whether the answers of a node or a replica set are linearizable.

A history is linearizable if each operation may have happened at one moment between its call and its
answer, so that the set behaves like a single node. Clients record their operations with the answers
in a :class:`~tests.simulation.linearizability.history.History`, and
:func:`~tests.simulation.linearizability.search.check` looks for such moments. That works for
simulated nodes and for real ones (docs/testing.md).

- ``history``: the operations of clients, with answers and order.
- ``key_model``: how a key must behave.
- ``search``: the search for an order, with an explanation if there is none.
"""
