"""Runs the code that may wait: the jobs and the routes of an application.

- ``database``         the ``db`` that a job or a route gets
- ``queue``            chooses the job or the request that starts next
- ``threads``          runs plain ``def`` functions in threads
"""
