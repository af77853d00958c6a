"""The durable data of a node, on disk and in S3.

The *log* records every change in order. A *snapshot* stores a database up to a log index, so that
the log before that index can be deleted. A *backup* is a portable archive that an admin requests.

Read in this order:

- ``data_directory``  the data directory, and an in-memory substitute that can inject faults
- ``volumes``         checks that a directory in a container is on a volume
- ``failures``        tells a failure that needs an operator from one that may pass
- ``oplog/``          the operation log
- ``snapshots/``      when snapshots are taken, and where they are stored
- ``recovery``        rebuilds the state at startup from the snapshots and the log
- ``backups/``        backup, restore and import
- ``database_ids``    finds the ids of a database name in the files, for ``nun-db oplog``
"""
