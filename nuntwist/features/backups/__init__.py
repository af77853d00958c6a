"""Backup, restore, and the import of data from other sources.

An *archive* holds a point-in-time copy of databases: a header with their names, followed by the
*entries* (key, value and version) of each. Admins transfer archives in *pieces*, one per command,
so that every transport can carry them and a slow client does not delay other clients.

:mod:`nuntwist.storage.archive_format` has the format, and :mod:`nuntwist.core.snapshots.backup`
reads a running node into it. Read the modules in this order:

- ``feature``: adds the operations to a node.
- ``operations``: the commands that transfer an archive.
- ``validation``: validates the contents of an archive.
- ``restore``: writes the entries into hidden databases, and then names them all in one log record.
  Either all databases appear, or none.
- ``credentials``: keeps the token, users, permissions and signing keys of an existing database.
- ``block_buffer``: joins the chunks of a restored file into the blocks of the file store.
- ``merged_files``: keeps a merge from taking a file from a key that it leaves alone.
- ``selection``: picks keys from an archive, and renames a database, for the CLI.
- ``references``: finds the files of an archive, and puts their records first, for the CLI.
- ``transfers``: the running backups and restores of a node, and their timeouts.
- ``point_in_time``: rebuilds an earlier state from a backup and the log, for the CLI.
- ``import_sources``: converts JSON lines and the files of a NunDB server into entries, for the CLI.
- ``firebase``: does the same for an export of Firebase's Realtime Database.
"""
