"""Background jobs of an application, which the primary runs at least once.

A *job* is a stored request to call an ``@app.job`` function, and a *run* is one attempt at it.
Jobs are internal keys, so the log, snapshots and replication treat them like any other data. The
*charged address* of a job is the IP address of the visitor whose call has scheduled it, perhaps
through other jobs.

- ``definitions``   a declared job and its options
- ``records``       the stored form of a job, and its limits
- ``runner``        starts the jobs that are due, and ends their runs
- ``runs``          calls the function of a job
- ``outcomes``      stores the start and the end of each run: retries, failures and repetitions
- ``cron``          the times of a job with ``cron``
- ``inspection``    counts jobs by state, and finds those that an application cannot run
- ``operations``    builds the runners; lists, retries and discards jobs for the admin
"""
