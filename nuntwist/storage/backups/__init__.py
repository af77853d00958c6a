"""Archives: backup, restore, and data from other databases.

An *archive* holds databases as they were at one moment: a head with their names, and the entries of
each (``format``, docs/reference/formats.md). Admins read and write archives through commands, in
pieces, so that every transport can carry them and a slow client delays no other (``transfers``).

- A *backup* (``backup``) reads all databases through views that begin at the same index of the log,
  while writes go on.
- A *restore* (``restore``) writes the entries into new databases that no client can see. The commit
  is one record of the log that gives them their names. So either all databases appear, or none.
  ``entries`` checks what an archive may contain.

The command line makes archives from other sources (``sources``): lines of JSON, another server, and
the files of a NunDB.

The partitions of a snapshot (:mod:`nuntwist.storage.snapshots.stores`) have the same format.
"""
