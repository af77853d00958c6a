"""``nun-db serve``: runs an application in production, on one port. In reading order:

- ``command`` checks the settings, and replaces its process with the restart loop.
- ``instance_settings`` refuses the settings with which an instance's data would be on a local disk.
- ``restart_loop`` runs the node, forwards signals to it, and starts it again if it exits.
- ``node`` is the program of that node. Its parts are in :mod:`nuntwist.programs.serve`.
- ``accounts_settings`` selects and checks the environment of the accounts server.
"""
