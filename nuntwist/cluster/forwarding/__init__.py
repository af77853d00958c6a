"""Forwarding: a client may write to any node, and a secondary sends the write to the primary.

::

    client ──set──▶ secondary ──Forward──▶ primary: authorises, decides, logs
    client ◀──ok─── secondary ◀──Outcome── primary: the results, and the index they depend on

The secondary answers when it has applied its log up to that index, so the client can read its write
there. A write runs once, though it may be sent again after a connection or a primary was lost
(:mod:`nuntwist.pipeline.idempotency`).

Reading order: ``requests`` (the messages), ``forwarder`` (the secondary), ``executor`` (the
primary), ``checks`` (which calls it runs), ``service`` (both on one node).
"""
