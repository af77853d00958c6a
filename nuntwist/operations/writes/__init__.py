"""All writes of keys. They take one road, whatever dialect, plugin or timer they come from::

    authorise ──▶ condition ──▶ compute ──▶ validate ──▶ quota ──▶ apply

- ``writer``       that road; a ``merge`` is authorised here, like every other write
- ``write_kinds``  ``set``, ``merge``, ``increment``, ``remove``: their rights and new values
- ``conventions``  where the dialects differ on purpose
- ``write_calls``  the operations that call the writer, and ``publish``
- ``validators``   what plugins add to that road
- ``expiry``       the end of keys with a TTL, and of those of a session
- ``conflicts``    arbiters and their decisions

**To add a kind of write**, add its row to ``write_kinds``: it is then a method of the JSON dialect,
an ``op`` of transactions and a route of REST. For a classic command, add a row with ``write(…)`` to
:mod:`nuntwist.protocol.classic.commands`. The clients need a method for it.
"""
