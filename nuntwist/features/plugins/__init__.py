"""Runs the code of plugins. The writer calls their validators itself.

- ``feature``           adds the plugins to a node
- ``discovery``         finds the plugins that are enabled, and checks how they are declared
- ``commands``          registers the commands of plugins as operations
- ``context/``          the ``Context`` of those commands, and of an application's transactions
- ``change_listeners``  delivers changes to the change listeners of plugins
- ``in_process/``       database access for listeners, jobs, and the program that embeds a node
"""
