"""Query functions: Python code whose result a client reads once, or subscribes to.

- ``definitions``  a declared query, and the pattern by which its result is shared
- ``context``      ``QueryContext``, which records the *read set* of a run
- ``pages``        the argument and the result of a function that clients page through
- ``cursors``      encrypts the cursors of those pages
- ``calls``        the operations ``read_call`` and ``watch_call``

:mod:`nuntwist.core.sessions.query_results` finds the results that a write makes stale, and
:mod:`nuntwist.core.watches.query_reruns` runs them again.
"""
