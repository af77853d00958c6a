"""A simulation in which a copy of a write reaches a node long after its client has retried it.

``client`` holds requests back, and ``run`` makes the replica set forget sessions meanwhile. At the
end, the outcome that each caller was given is compared with the committed log.
"""
