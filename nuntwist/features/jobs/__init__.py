"""Background jobs as the database knows them. :mod:`nuntwist.app.jobs` runs them.

A *job* is a stored request to call an ``@app.job`` function. Jobs are internal keys, so the log,
snapshots and replication treat them like any other data. The *charged address* of a job is the IP
address of the visitor whose call has scheduled it, perhaps through other jobs.

- ``feature``       adds ``oversight`` to a node
- ``definitions``   a declared job and its options
- ``signatures/``   checks the arguments and the result of a function by its type hints
- ``cron``          the times of a job with ``cron``
- ``records``       the stored form of a job, and its limits
- ``inspection``    counts jobs by state, and finds those that an application cannot run
- ``metrics``       publishes those counts
- ``holds``         holds the jobs of a restored database
- ``oversight``     holds the jobs of restored or copied data, and reports on the others
"""
