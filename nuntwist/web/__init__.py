"""The files that a node serves to browsers: the JavaScript client with its types, and the console.

This package has no Python code. :mod:`nuntwist.net.http.nuntwist_js` serves the client, and
:mod:`nuntwist.net.http.console` the console. Read
``nuntwist.js`` (the public API) first, then ``session.js``, which connects the parts:
``connection.js``, ``requests.js``, ``outbox.js`` (stored writes), ``state.js`` (the node's data),
``pending.js`` (optimistic writes) and ``watches.js``. ``views.js`` builds the result of each watch,
and ``maps.js`` finds keys by pattern. ``users.js`` remembers the last user, and
``cache.js`` stores the state for ``persist``. The console starts in ``console/app.js``.
``order.js`` sorts as a live query does, and ``pages.js`` pages through a query function.
``presence.js`` restores ephemeral keys, ``publisher.js`` sends the messages of ``publish``, and
``throttle.js`` combines the writes of a drag.
``write_kinds.js`` describes the kinds of write, and ``values.js`` checks and copies arguments.
``connector.js`` chooses the URL and the time of each attempt to connect, ``health.js`` detects a
lost node, and ``node_clock.js`` estimates the node's time.
``wire.ts`` declares the messages that the client and the node exchange.
``uploads.js`` sends files, and ``host.js`` checks the runtime.
``tokens.js`` calls the application's ``getToken``, and ``events.js`` its listeners.
``storage.js`` has the outbox's access to IndexedDB and ``localStorage``.
``accounts.js`` is a separate module that connects with the tokens of the accounts server.
``bindings/`` has the hooks for React, the collection for TanStack DB and the provider for Yjs.
"""
