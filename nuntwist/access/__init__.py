"""Who is asking, and what they may do.

A login turns credentials into a *principal*: an admin, a user of a database, the holder of the
database's own token, or a *visitor*, for whom the rules of the database decide. The *policy* of a
principal decides each right, for reads, listings, watches and writes alike, and denies what it does
not know::

    credentials ──login──▶ Principal ──permission lists, or rules──▶ Policy ──▶ yes or no

- ``policy``          principals, actions, and the one place that decides a right
- ``permissions``     parses permission lists, such as ``rw cards/*|i =votes``
- ``rules_file``      parses the rules of a database, which are TOML
- ``rules``, ``templates``  those rules, and the shapes of keys that they are about
- ``visitor_policy``  the policy of a visitor: it evaluates the conditions of the rules
- ``schemas``         compiles JSON Schemas, and bounds the time that they take
- ``shapes``          measures and checks values, and adds the members that the node writes
- ``allowances``      the rates of the rules
- ``user_ids``        the ids of visitors, and the tokens of anonymous ones
- ``secrets``         hashes and checks tokens
- ``signed_tokens``   checks JSON Web Tokens, and keeps the keys for that
- ``login_throttle``  delays logins from addresses that failed too often

The dispatcher asks the policy before a read, and :mod:`nuntwist.operations.writes.writer` before a
write. :mod:`nuntwist.pipeline.revocation` ends watches and sessions when rights change.
"""
