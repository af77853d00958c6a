"""The network: listeners, the transports of clients, and the connections between nodes.

Modules of this package translate between sockets and the core. They know the framing of commands
and replies, and none of the commands.

================== ===============================================================================
listeners          opens the ports of a node; proxies name their clients here (PROXY protocol)
tls                certificates and their expiry; the reasons of failed handshakes
tcp                clients that send lines; hands connections of other nodes over to ``peer``
websocket          clients that send text frames
http               HTTP: commands, REST, files for browsers, monitoring
connection         what TCP and WebSocket have in common
limits             what all connections share: limits, timeouts, the log of refusals
timeouts           one timer for many connections; how connections are closed
proxy, origins     the clients behind a proxy; the web pages that may send commands
peer               one connection to another node: handshake, messages, heartbeats
peer_connections   all of them: accepted, made, and made again
clock              the timers of a node, which follow the monotonic clock
fast               transports that send at once, and a faster loop for Twisted's epoll reactor
================== ===============================================================================

The life of a client's connection: a port accepts it (``listeners``), and the factory of its
transport makes the protocol. After the handshake the protocol makes a
:class:`~nuntwist.sessions.session.Session`, and is its ``connection``: the engine calls it to send,
to pause reading, and to close. Input goes to :meth:`~nuntwist.pipeline.pipeline.Pipeline.receive`.
"""
