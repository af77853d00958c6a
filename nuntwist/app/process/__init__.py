"""The *application process*: a child of the node that runs plain ``def`` jobs and routes.

A process is *retired* when a run has outlived its timeout in it: a replacement takes the new runs,
and the retired process ends, with its subprocesses, once its other runs have finished.

In the node:

- ``supervisor``   decides which processes exist, and which of them gets a run
- ``process``      one process: its runs, their requests, its output and its health checks

In the child:

- ``__main__``     ties the life of the process to the node
- ``child``        loads the application, and runs each task in a thread
- ``relay``        the ``db`` of a run, whose requests go to the node
- ``subprocesses`` kills the subprocess for which an abandoned run is waiting

``messages`` has what both send to each other. Read it first.
"""
