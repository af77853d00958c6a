"""Authentication and authorisation: the identity of a session, and its rights.

A login turns credentials into a *principal*: an admin, a user of a database, the holder of the
database's own token, or a *visitor*, whose rights come from the rules of the database. The *policy*
of a principal decides each right, for reads, listings, watches and writes alike, and denies
anything that is not granted::

    credentials ──login──▶ Principal ──permission lists, or rules──▶ Policy ──▶ yes or no

- ``policy``       principals, actions, and the policy interface
- ``permissions``  parses permission lists, such as ``rw cards/*|i =votes``
- ``rules/``       the rules for visitors, and the checks of values
- ``rule_compatibility``  refuses rules that a connected node is too old to read
- ``tokens/``      verifies credentials

The dispatcher asks the policy before a read, and :mod:`nuntwist.core.operations.writes.writer`
before a write. :mod:`nuntwist.core.pipeline.revocation` cancels watches and closes sessions when
rights change.
"""
