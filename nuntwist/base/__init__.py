"""Small modules that every other part of the package may import.

In reading order:

- ``log_entry``: a *log entry* is one change of the state; an *epoch* is the term of one primary; a
  *position* is an epoch and a log index; a *stamp* is a timestamp of a hybrid logical clock.
- ``clock``: the interface for time and timers.
- ``file_access``: the interfaces for the files of a data directory.
- ``flushing``: makes files and their names survive a loss of power.
- ``lifecycle``: the base classes of the parts and timers that start and stop with a node.
- ``heap``: hides the data from the garbage collector.
- ``limits``: quotas, and the limits that parts of a node share.
- ``client_memory``: the pool of memory for the watches and buffers of clients.
- ``fair_limiter``: shares threads or connections among addresses, and bounds what waits for them.
- ``recent``: a cache with a limited number of entries.
- ``log_throttle``: limits how often a repeated event is written to the server log.
- ``metrics``: the counters and the identity of a node.
- ``error_reports``: passes an application's exceptions to ``logging`` and to Sentry.
- ``time_limit``: interrupts the code of an application that blocks the reactor.
- ``addresses``: parses the addresses in settings, and formats addresses for the server log.
- ``text``: decodes the files that users write.
- ``sockets``: opens a blocking connection to a host that has several addresses.
- ``tls``: creates the context for a TLS connection of the standard library.
- ``postgresql``: reads the URL of PostgreSQL, and connects to it.
- ``quotes``: recognises the quotes that Docker leaves in environment variables.
- ``manual``: finds the pages of the manual that messages name.
- ``version``: the number of this release.
- ``service_links``: recognises the environment variables that Kubernetes sets for services.
"""
