"""``nun-db serve``: runs an application in production, on one port. In reading order:

- ``command`` checks the settings, and replaces its process with the restart loop.
- ``restart_loop`` runs the node, forwards signals to it, and starts it again if it exits.
- ``node`` is the program of that node, which stores the application's rules when it starts.
- ``accounts`` is the node's child service that runs the accounts server.
- ``restore_request`` is how ``restore-app`` asks for a restore.
- ``restore`` is the program that runs it, before the node starts.
"""
