"""The storage back ends that hold the snapshots of a node.

All implement :class:`nuntwist.interfaces.IStorage`. A snapshot consists of partition files and a
manifest that lists them. The partitions are written first, and then the manifest is replaced
atomically. After a crash, either the old or the new snapshot is therefore complete. Files that no
manifest lists are removed later.

- ``kinds``: creates the storage that the configuration selects; plugins can add others.
- ``manifest``: the format of a manifest. A partition file is an archive
  (:mod:`nuntwist.storage.archive_format`).
- ``disk``: stores snapshots in the data directory.
- ``inspect``: verifies these files without loading them.
- ``s3``: copies these files to a bucket after each round of snapshots, and downloads them for a
  node that has lost its data directory.
- ``s3_compatibility``: adapts every S3 client to the differences between the services.
- ``heartbeat``: keeps a new node from taking the prefix of a node that is running.
"""
