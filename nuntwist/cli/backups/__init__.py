"""The backups and restores of the command line, and ``export`` and ``import``.

The subcommands, in reading order:

- ``backup``, ``restore``: the keys and files of a running node.
- ``export``, ``import_data``: JSON Lines, and the data of other servers.
- ``accounts``: ``accounts backup`` and ``accounts restore``.
- ``application``: ``backup-app`` and ``restore-app``, which combine keys, files and accounts.
  ``postgres_restore`` is the latter for instances, and ``copy_target`` checks its ``--copy``.
- ``requested_restore``: the program that runs a restore before the node of ``serve`` starts.
- ``server``: ``restore-server``, which rebuilds a lost server of ``nun-db domain``.

They share these modules:

- ``archive_options``: their common options.
- ``archive_transfer``: moves an archive (the backup format) from or to a node.
- ``archive_files``: opens the file or the S3 object of an archive.
- ``files``: copies the uploaded files of an archive, to and from a ``files_folder``.
- ``app_backup``: the folder that ``backup-app`` writes.
- ``replaced``: keeps a copy of the data that a restore replaces.
- ``disk_space``: decides whether that copy and the restored data fit on the disk.
- ``local_node``: finds the node on this machine, and runs a private one while that is stopped.
- ``storage_check``: keeps a restore away from the snapshots of other nodes.
- ``plugin_storage``: reads the snapshots of a plugin without a node.
"""
