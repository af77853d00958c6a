"""Runs the code of plugins. Their validators run in :mod:`nuntwist.operations.writes`.

- ``commands``          registers the commands of plugins as operations
- ``change_listeners``  delivers changes to the change listeners of plugins
"""
