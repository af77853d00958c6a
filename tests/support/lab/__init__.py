"""An application whose instances, PostgreSQL and S3 run on separate hosts, which a test can break.

In reading order:

- ``hosts``     the lab itself: its servers, their faults, and their repair
- ``pages``     the application, and the signed-in pages that keep using it
- ``ledger``    finds lost and doubled writes

CONTRIBUTING.md shows how to use the lab for an experiment.
"""
