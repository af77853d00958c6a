"""Mutation testing: `make mutate`, which CONTRIBUTING.md describes.

By default, the sample comes from the election, replication, the policies, the writer and jobs;
``--source=GLOB`` chooses other files. A mutant is ``killed`` if a unit test fails, and
``undecided`` if the tests exceed ``--budget`` CPU seconds. ``0 of 0 tests`` means that no selected
test reaches the statement.
"""
