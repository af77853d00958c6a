"""The plain HTTP that a client speaks beside its WebSocket. No module here does I/O.

- ``chunks`` sends and fetches the chunks of files.
- ``health`` checks nodes, and decides when a client leaves a node that does not respond.
- ``proxy`` chooses an HTTP proxy, and requests a tunnel from it.
"""
