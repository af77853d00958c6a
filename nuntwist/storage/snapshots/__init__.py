"""Snapshots store the databases of a node as files or objects, so that the log can be truncated.

Terms. A *snapshot* holds the keys of one database at one log index. It consists of a *base* with
all keys and of *deltas* with later changes. Both are stored in files called *partitions*, which a
*manifest* lists. A snapshot *round* takes a snapshot of each database that has changed, and finally
of ``$admin``. A *storage* keeps the snapshots, on disk or in S3
(:mod:`nuntwist.storage.snapshots.stores`).

- ``contents``  chooses between a base and a delta, and lists the keys of each
- ``stores/``   keep the snapshots
- ``checks``    finds stored snapshots that were lost or damaged later

:mod:`nuntwist.core.snapshots` takes the snapshots. At startup, :mod:`nuntwist.storage.recovery`
loads them and replays the log after them.
"""
