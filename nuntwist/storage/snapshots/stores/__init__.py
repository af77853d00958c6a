"""Storages: they keep the snapshots of a node.

All have the interface :class:`nuntwist.interfaces.IStorage`. A snapshot consists of partition files
and a manifest that names them. The partitions are written first; replacing the manifest makes them
the snapshot, in one step. So after a crash either the old snapshot is complete or the new one, and
files that no manifest names are removed later.

- ``kinds``: makes the storage that the configuration names; plugins add others.
- ``disk``: files in the data directory. ``manifest`` is the format of a manifest; a partition file
  is an archive (:mod:`nuntwist.storage.backups.format`).
- ``s3``: copies these files to a bucket after each round, and gets them from there for a node that
  has lost its data directory.
"""
