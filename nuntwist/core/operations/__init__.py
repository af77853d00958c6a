"""What a request can do, in any dialect: reads, writes, watches and administration.

An *operation* is a method with the decorator :func:`nuntwist.core.protocol.calls.call.operation`,
which declares its preconditions; the dispatcher enforces them before the method runs. The method
takes the session and typed arguments, and returns a typed result
(:mod:`nuntwist.core.protocol.calls`). To refuse a call it raises CommandError, before it has
changed anything. An operation that is declared with ``waits`` may return a Deferred. A response is
held back until clients may see every log entry written so far, so that it reveals no write that
could still be lost. This does not apply if its operation declares ``sets_index`` or
``reads=False``.

- ``writes/``             writes of keys, except those that a fast path of the pipeline runs
- ``reads``, ``watches``  keys, listings and subscriptions
- ``wildcards``           refuses a ``*`` that would silently match nothing
- ``prefix_mistakes``     warns of a pattern or a prefix that misses its key template
- ``logins``              authenticates a session
- ``visitors``            logs in anonymous and signed-in visitors, for ``logins``
- ``connection``          write and read concerns, ``ping`` and ``help``
- ``presence``            named sessions, and the removal of their ephemeral keys
- ``key_expiry``          removes expired keys, and the ephemeral keys of ended sessions
- ``admin/``              databases, users, rules, the status, the replica set
- ``refused``             the exception with which a plugin or a function refuses a request
- ``plugin_calls``        calls the code of plugins, and reports its exceptions
- ``hanging_calls``       reports the calls of plugins that hang
- ``local_session``       a session without a socket, which gets its results as Python values
- ``recent_errors``       the latest exceptions of an application's code, for the console
- ``common``              shared helpers

**To add an operation**, write its method in the class of its subject. Then add a row to the table
of each dialect that should offer it, with a function that encodes its result.

``make docs`` then writes it into the reference, and
``tests/unit/core/pipeline/test_declarations.py`` checks what it declares. A command of your own
needs none of this: a plugin can provide it (docs/reference/plugins.md).
"""
