"""Shares the time of the reactor between clients, so that none can delay the others.

A *task* is work that waits for a later turn. Its CPU time is charged to an *account*, which the
sessions of one visitor at one IP address share (:mod:`nuntwist.core.sessions.cpu_usage`).

In reading order:

- ``scheduler``: chooses the next task when not all work fits into a turn.
- ``fair_queue``: orders tasks by the CPU time that their accounts have recently used.
- ``pauses``: pauses deliveries to large audiences while other work needs the time.
- ``overload``: decides when a process that is behind sheds load.
"""
