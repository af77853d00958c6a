"""The operations that only the admin may call.

- ``databases``           listing, creating, dropping and saving databases
- ``users``               users, their permissions and tokens, and the keys of signed tokens
- ``rules``               the access rules for visitors, and the job that recomputes count fields
- ``status``              the state of the node, its log and its replica set
- ``sealed_secrets``      warns of the stored secrets that this node cannot decrypt
- ``sessions``            listing sessions, and closing one
- ``requirement_trials``  evaluates the ``require`` expressions of the rules for ``rules check``
- ``refusals``            the latest client requests that were refused
- ``figures``             the load over the last minutes
- ``cluster``             the members of a replica set, and elections
"""
