"""``nun-db files``, for the files that belong to keys.

- ``command`` has the group of subcommands.
- ``transfer`` has ``upload`` and ``download``.
- ``deletion`` has ``purge`` and ``adopt``.
"""
