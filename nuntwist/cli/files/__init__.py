"""``nun-db files``, for the files that belong to keys.

- ``command`` has the group of subcommands.
- ``transfer`` has ``upload`` and ``download``.
- ``deletion`` has ``purge`` and ``adopt``.
- ``backups`` copies objects for ``nun-db backup`` and ``restore``, to and from a ``backup_folder``.
"""
