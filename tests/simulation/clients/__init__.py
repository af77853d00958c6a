"""The clients of a simulated replica set.

- ``client``: the common part of all, and the commands of an operator.
- ``writers``: clients that write, read and watch. ``pages``: clients of the JSON dialect.
- ``conflicts``: clients that cause conflicts, and arbiters.
"""
