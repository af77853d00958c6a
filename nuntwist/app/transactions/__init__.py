"""Runs the transactions of applications, like the stored procedures of a SQL database.

A *transaction* is a function that clients call by name. It runs on the primary without waiting for
anything, and its writes go to the writer as one request. So a call is forwarded, ordered and
retried like any other write.

- ``calls``        the operation ``call``: who may call, the limits, and the result
- ``fatal_calls``  refuses the retry of a call that has ended the process

Transactions share :mod:`nuntwist.features.plugins.context` with the commands of plugins.
"""
