"""Runs the background jobs of an application on the primary, at least once.

:mod:`nuntwist.features.jobs` declares and stores them. A *run* is one attempt at a job.

- ``runner``        starts the jobs that are due, and ends their runs
- ``queue``         chooses the job that starts next
- ``rounds``        lets short jobs share a commit
- ``runs``          calls the function of a job
- ``outcomes``      stores the start and the end of each run: retries, failures and repetitions
- ``operations``    builds the runners; lists, retries and discards jobs for the admin
- ``results``       what those operations return
"""
