"""Runs the code that may wait: the jobs and the routes of an application.

- ``database``         the ``db`` that a job or a route gets
- ``queue``            chooses the job or the request that starts next
- ``scheduling``       ``db.schedule`` and ``db.cancel``
- ``threads``          runs plain ``def`` functions in threads
"""
