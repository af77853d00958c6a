"""A simulation in which a copy of a write reaches a node long after its client has retried it.

``client`` holds requests back, and ``run`` makes the replica set forget sessions meanwhile. At the
end, the outcome that each caller was given is compared with the committed log.

An acknowledged write must have run once, a refused write never, and no write twice or out of order.
A saved response may be missing only for a retry, only in a scenario that forgets sessions, and
never because another visitor has opened too many.

``python -m tests.simulation.late_copies --seeds 20`` counts the outcomes of each scenario. With
``--scenario evictions --seed 7``, it prints one run step by step.
"""
