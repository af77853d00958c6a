"""Connects a node to the accounts server (:mod:`nuntwist.accounts`), which is a separate process.

- ``proxy``       forwards ``/accounts/*`` to that server, and admits a crowd at the node's pace
"""
