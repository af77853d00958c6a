"""The data of a node on disk and in S3: the log, snapshots, backups, and the recovery."""
