"""The general path for writes of keys. Its steps are the same for each dialect, plugin and timer::

    authorise ──▶ condition ──▶ compute ──▶ validate ──▶ quota ──▶ apply

**Plain writes bypass this folder.** In a database without rules, validators, links or files,
:mod:`nuntwist.core.pipeline.fast_path` and :mod:`nuntwist.core.pipeline.fast_path_json` apply a
plain ``set`` or a classic ``increment`` themselves. The header of ``writer`` lists the other
exceptions.

- ``writer``       runs the steps
- ``plan``         the author of a write, and the changes that are planned before any is applied
- ``conditions``   versions, and whether a key must exist
- ``write_kinds``  ``set``, ``merge``, ``increment``, ``remove``: their rights and new values
- ``conventions``  where the dialects differ on purpose
- ``rule_checks``  the checks that the rules of a database add
- ``hooks``        the points at which a feature takes part in a write
- ``growth``       limits the data that the visitors at one IP address can add
- ``validators``   the checks that plugins add
- ``write_calls``  the operations that call the writer, and ``publish``
- ``pattern_removal`` chooses the keys when a visitor removes a pattern
- ``conflicts``    the operations of arbiters, which are clients that resolve version conflicts
- ``foreign_entries`` validates what comes from an archive or another site, past the writer

**To add a kind of write**, add its row to ``write_kinds``: it is then a method of the JSON dialect,
an ``op`` of transactions and a route of REST. For a classic command, add a row with ``write(…)`` to
:mod:`nuntwist.core.protocol.classic.commands`. Each client needs a method for it, and a row in its
own ``write_kinds``.

**To add a limit or another check**, put it in ``writer``, and make both fast paths leave the writes
that it refuses to the general path. tests/unit/core/pipeline/test_fast_path_limits.py needs an
entry for each field of ``Limits`` and each kind of write.
"""
