"""Jobs: the slow or outside work of an application, which the primary runs at least once.

A *job* is a stored request to call an ``@app.job`` function, and a *run* is one attempt at it.
Jobs are internal keys, so the log, snapshots and replication treat them like any other data.

- ``records``       the stored form of a job, and its limits
- ``runner``        starts the jobs that are due, and stores the outcome of each run
- ``job_database``  the ``db`` that a job gets
- ``operations``    lists, retries and discards jobs for the admin
"""
