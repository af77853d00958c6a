"""What can be done, whatever the dialect: reads, writes, watches and administration.

An *operation* is a method with the decorator :func:`nuntwist.calls.call.operation`, which declares
what it needs; the dispatcher enforces that before the method runs. It takes the session and typed
arguments, and returns a typed result (:mod:`nuntwist.calls`). It raises CommandError to refuse the
call, and must not have changed anything then. One that ``waits`` may return a Deferred.

All writes of keys take one road, whatever dialect, plugin or timer they come from::

    authorise ──▶ condition ──▶ compute ──▶ validate ──▶ quota ──▶ apply

- ``writer``       that road; a ``merge`` is authorised here, like every other write
- ``write_kinds``  ``set``, ``merge``, ``increment``, ``remove``: their rights and new values
- ``conventions``  where the dialects differ on purpose
- ``write_calls``  the operations that call the writer, and ``publish``
- ``reads``, ``watches``      keys, listings and subscriptions
- ``expiry``, ``presence``    the end of keys with a TTL, and of those of a session
- ``conflicts``               arbiters and their decisions
- ``validators``, ``plugin_commands``  what plugins add to that road
- ``logins``, ``connection``  who a session is, and its concerns
- ``users``, ``databases``, ``archives``, ``status``, ``cluster``  administration
- ``local``                   a session inside the process, which calls operations directly
- ``local_database``, ``listeners``  reads, writes and changes for Python code, on such sessions

**To add a kind of write**, add its row to ``write_kinds``: it is then a method of the JSON dialect,
an ``op`` of transactions and a route of REST. For a classic command, add a row with ``write(…)`` to
:mod:`nuntwist.dialects.classic.commands`. The module for pages needs a method for it.

**To add another operation**, write its method in the class of its subject. Then give it a row in
the table of each dialect that is to have it, with a function that lays out its result.

``make docs`` then writes it into the reference. A command of your own needs none of this: a plugin
can provide it (docs/extend.md).
"""
