"""All writes of keys. They pass the same steps, whatever dialect, plugin or timer they come from::

    authorise ──▶ condition ──▶ compute ──▶ validate ──▶ quota ──▶ apply

- ``writer``       runs these steps
- ``plan``         the author of a write, and the changes that are planned before any is applied
- ``conditions``   versions, and whether a key must exist
- ``write_kinds``  ``set``, ``merge``, ``increment``, ``remove``: their rights and new values
- ``conventions``  where the dialects differ on purpose
- ``rule_checks``  the checks that the rules of a database add
- ``attachments``  the field ``file``, and the moves of files between keys
- ``growth``       limits the data that the visitors at one IP address can add
- ``validators``   the checks that plugins add
- ``write_calls``  the operations that call the writer, and ``publish``
- ``pattern_removal`` chooses the keys when a visitor removes a pattern
- ``conflicts``    the operations of arbiters, which are clients that resolve version conflicts

**To add a kind of write**, add its row to ``write_kinds``: it is then a method of the JSON dialect,
an ``op`` of transactions and a route of REST. For a classic command, add a row with ``write(…)`` to
:mod:`nuntwist.protocol.classic.commands`. Each client needs a method for it, and a row in its own
``write_kinds``.
"""
