"""The network servers for clients: TCP, WebSocket and HTTP.

These modules translate between sockets and the pipeline, which runs commands. They know how
commands and replies are framed, but not what they mean. Connections between nodes are in
:mod:`nuntwist.cluster.peers`.

A port accepts a connection, and a factory creates its Twisted protocol. After the handshake, the
protocol creates a :class:`~nuntwist.core.sessions.session.Session` and passes all input to
:meth:`~nuntwist.core.pipeline.pipeline.Pipeline.receive`. The protocol is the session's
``connection``:
the pipeline calls it to send output, to pause reading, and to close.

In reading order:

================== ===============================================================================
tcp                clients that send lines; also detects connections from other nodes
connection         the base class of TCP and WebSocket connections; the command rate limiter
websocket          clients that send text frames
websocket_frames   reads small frames in bulk, and inflates compressed messages
http               REST, classic commands in a POST, files for browsers, monitoring
listeners          opens the ports of a node
bind_addresses     the IPv4 and IPv6 addresses on which those ports are opened
connection_limits  limits on the number, buffer memory and time of all connections
interfaces         what those limits need from a connection
buffer_memory      counts the input and output that connections hold
large_requests     makes a large request wait until there is memory for it
connection_slots   which connection is refused or closed when there are too many
busy_response      tells a web page that its WebSocket is refused because the node is full
timeouts           one timer for many connections; lingering close; TCP keep-alive
tls                reloading and expiry of certificates; explanations of failed handshakes
tls_transport      decrypts input in pieces, and charges the time to the client
reserved_ports     binds low ports and reads TLS keys before twistd gives up root
proxy              the address of a client behind a proxy
origins            which web pages may connect
clock              the timers of a node, which follow the monotonic clock
fast_reactor       a faster TCP transport, and a faster loop for Twisted's epoll reactor
================== ===============================================================================

These *shortcuts* bypass Twisted or Autobahn for speed. Each names the workload that shows whether
it still pays:

- ``fast_reactor`` sends output at once (classic ``get``, and deliveries to classic watchers), and
  lets sessions call the socket's ``send`` themselves (deliveries in both dialects). It reads
  sockets without the reactor's dispatch (classic ``set``), commits a batch without a timer (the
  same, of a single client), and keeps a paused socket in the reactor (the same, pipelined).
- ``websocket_frames`` parses small frames (``set`` in both dialects, also compressed).
- ``websocket`` frames messages (deliveries to JSON watchers), does not parse the expected pong
  (pongs), and formats no debug message in ``sendData`` (opening and closing a session).
- ``http.server`` sends the head and the body of a response together (health checks), and passes a
  body of known length on whole (a large REST ``PUT``).

The other replacements exist for fairness, for memory or for correct timers, so a benchmark of speed
cannot show that they are unnecessary.
"""
