"""Checks whether the responses of a node or a replica set are linearizable.

A history is linearizable if each operation may have happened at one moment between its call and its
response, so that the replica set behaves like a single node. Clients record their operations with
the responses in a :class:`~tests.simulation.linearizability.history.History`, and
:func:`~tests.simulation.linearizability.search.check` searches for such moments. That works for
simulated nodes and for real ones (CONTRIBUTING.md).

- ``history``: the operations of clients, with responses and order.
- ``key_model``: how a key must behave.
- ``search``: the search for an order, with an explanation if there is none.
"""
