"""The optional parts of the database. Neither the core, the network nor the replica set uses them.

Each feature has one folder. Its module ``feature`` has one function, such as ``add_links(core)``,
which registers its operations, hooks, listeners and parts. :mod:`nuntwist.server.node` calls these
functions. ``links`` uses no other feature, and none uses it. The others may use those that are
listed before them.

- ``links/``    leaderless replication of a database between sites
- ``jobs/``     the stored records of background jobs
- ``backups/``  backup, restore and import
- ``files/``    uploaded files, which belong to keys
- ``plugins/``  the validators, commands and change listeners of plugins, and in-process access
"""
