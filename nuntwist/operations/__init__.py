"""What can be done, whatever the dialect: reads, writes, watches and administration.

An *operation* is a method with the decorator :func:`nuntwist.protocol.calls.call.operation`, which
declares what it needs; the dispatcher enforces that before the method runs. It takes the session
and typed arguments, and returns a typed result (:mod:`nuntwist.protocol.calls`). It raises
CommandError to refuse the call, and must not have changed anything then. One that ``waits`` may
return a Deferred.

- ``writes/``                 all writes of keys, which take one road
- ``reads``, ``watches``      keys, listings and subscriptions
- ``logins``, ``connection``  who a session is, and its concerns
- ``visitors``                anonymous and signed-in visitors, for ``logins``
- ``presence``                named sessions, and when their ephemeral keys end
- ``admin/``                  databases, users, rules, backups, the status and the set
- ``plugin_commands``         the commands of plugins
- ``local``                   a session inside the process, which calls operations directly
- ``local_database``, ``listeners``  reads, writes and changes for Python code, on such sessions

**To add an operation**, write its method in the class of its subject. Then give it a row in
the table of each dialect that is to have it, with a function that lays out its result.

``make docs`` then writes it into the reference, and ``tests/unit/pipeline/test_declarations.py``
checks what it declares. A command of your own needs none of this: a plugin can provide it
(docs/extend.md).
"""
