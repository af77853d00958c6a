"""The ``Context`` through which a plugin's command or a transaction reads and writes keys.

Its writes are *staged*: they go to the writer as one request when the function has returned.

- ``context``         what a command or a transaction can read and write
- ``read_context``    the reads, which query functions have too
- ``generated_keys``  the keys of ``context.add``
- ``staged_writes``   the writes of a context that are not applied yet
- ``own_writes``      what the reads of that context see of those writes
- ``changed_keys``    the keys of those writes, by prefix
- ``node_fields``     the owner, the creation time and the file after several writes of one key
"""
