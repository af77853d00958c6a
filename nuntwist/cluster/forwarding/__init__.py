"""Forwarding: a client may write to any node, and a secondary sends the write to the primary.

::

    client ──set──▶ secondary ──Forward──▶ primary: authorises, decides, logs
    client ◀──ok─── secondary ◀──Outcome── primary: the results, and the log index they depend on

The secondary responds when it has applied the log up to that index, so the client can read its own
write on the secondary. A write runs once, even if it is sent again after a lost connection or a
failover (:mod:`nuntwist.core.pipeline.idempotency`).

Reading order: ``requests`` (the messages), ``forwarder`` (the secondary), ``executor`` (the
primary), ``checks`` (which calls it runs), ``service`` (both on one node).
"""
