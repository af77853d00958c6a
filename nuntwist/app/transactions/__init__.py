"""Runs the transactions of applications, like the stored procedures of a SQL database.

A *transaction* is a function that clients call by name. It runs on the primary without waiting for
anything, and its writes go to the writer as one request. So a call is forwarded, ordered and
retried like any other write.

- ``calls``          the operation ``call``: who may call, the limits, and the result
- ``context``        what a transaction can read and write
- ``read_context``   the reads, which query functions have too
- ``fatal_calls``    refuses the retry of a call that has ended the process
- ``generated_keys`` the keys of ``context.add``
- ``staged_writes``  the writes of a context that are not applied yet
- ``own_writes``     what the reads of that context see of those writes
- ``node_fields``    the owner, the creation time and the file after several writes of one key
"""
