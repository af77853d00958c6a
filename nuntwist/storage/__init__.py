"""The durable data of a node, on disk and in S3.

The *log* records every change in order. A *snapshot* stores a database up to a log index, so that
the log before that index can be deleted. An *archive* is the format of a backup, and of the files
of a snapshot.

Read in this order:

- ``data_directory``  the data directory, and an in-memory substitute that can inject faults
- ``volumes``         checks that a directory in a container is on a volume
- ``failures``        tells a failure that needs an operator from one that may pass
- ``oplog/``          the operation log
- ``archive_format``  reads and writes archives (docs/reference/formats.md)
- ``snapshots/``      what a snapshot contains, and where it is stored
- ``recovery``        rebuilds the state at startup from the snapshots and the log
- ``unloading``       frees the memory of the databases that an offline restore replaces
- ``database_ids``    finds the ids of a database name in the files, for ``nun-db oplog``
"""
