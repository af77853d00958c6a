"""Runs the code that may wait: the jobs and the routes of an application.

- ``database``         the ``db`` that a job or a route gets
- ``async_database``   the ``db`` of an ``async`` job
- ``scheduling``       ``db.schedule`` and ``db.cancel``
- ``executor``         the interface for running plain ``def`` functions
- ``threads``          the executor inside the node; ``app/process`` has the other one
"""
