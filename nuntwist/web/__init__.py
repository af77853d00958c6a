"""The files that a node serves to browsers: the JavaScript client with its types, and the console.

This package has no Python code. :mod:`nuntwist.net.http.nuntwist_js` serves the client, and
:mod:`nuntwist.net.http.console` the console. Read ``nuntwist.js`` (the public API) first, then
``session.js``, which connects the parts. The unit tests are ``tests/unit/web/*.test.mjs``.

The connection:

- ``connection.js`` logs in, and dispatches the messages, which ``wire.ts`` declares.
- ``connector.js`` chooses the URL of each attempt to connect, and the back-off after a failure.
- ``health.js`` detects a lost node or network, and ``node_clock.js`` estimates the node's time.
- ``tokens.js`` calls the application's ``getToken``, and ``users.js`` remembers the last user.

Writes:

- ``requests.js`` gives writes sequence numbers, keeps them in order, and retries pending requests.
- ``outbox.js`` stores them, through ``storage.js``, in IndexedDB and ``localStorage``.
- ``pending.js`` applies them optimistically, as ``write_kinds.js`` describes each kind.
- ``throttle.js`` combines the writes of a drag, and ``presence.js`` restores ephemeral keys.
- ``publisher.js`` sends the messages of ``publish``, and ``uploads.js`` sends files.

Watches:

- ``state.js`` has the node's data, and ``cache.js`` stores it for ``persist``.
- ``watches.js`` calls the callbacks, and retries refused watches.
- ``views.js`` builds the result of each watch, and ``pages.js`` pages through a query function.
- ``maps.js`` finds keys by pattern, and ``order.js`` sorts as a live query does.

The rest:

- ``values.js`` checks and copies arguments, and ``errors.js`` has the errors and the guard
  that keeps a bug in the bookkeeping from losing a response.
- ``events.js`` calls the application's listeners.
- ``host.js`` checks the runtime.
- ``typed.ts`` has the types for a schema. ``npm run types`` writes the client's ``types/``.
- ``accounts.js`` is a separate module that connects with the tokens of the accounts server.
- ``bindings/`` has the hooks for React, the collection for TanStack DB and the provider for Yjs.
- The console starts in ``console/app.js``.
"""
