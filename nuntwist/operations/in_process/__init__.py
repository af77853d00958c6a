"""Database access from inside the process: for plugins, and for the program that embeds a node.

There are two APIs. Code that may wait uses the Python client's ``Database``, whose requests then
run inside the process instead of over a socket. Code that runs as part of a request uses the
``Context`` of :mod:`nuntwist.operations.context`.

- ``local_session``    a session without a socket, which gets its results as Python values
- ``local_requests``   runs requests in order on such sessions
- ``local_backend``    what ``local_driver`` shares with the application process
- ``local_driver``     turns the client's calls into such requests, awaited or from a thread
- ``local_database``   the client's database for plugins and for an embedding program
"""
