"""Database access from inside the process: for plugins, and for the program that embeds a node.

There are two APIs. Code that may wait uses the Python client's ``Database``, whose requests then
run inside the process instead of over a socket. Code that runs as part of a request uses the
``Context`` of :mod:`nuntwist.features.plugins.context`.

- ``local_requests``   runs requests in order on sessions without a socket
- ``local_backend``    what ``local_driver`` shares with the application process
- ``local_driver``     turns the client's calls into such requests, awaited or from a thread
- ``local_database``   the client's database for plugins and for an embedding program
"""
