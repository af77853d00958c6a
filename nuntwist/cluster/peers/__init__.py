"""What two nodes send each other over a connection.

``handshake`` first proves, in lines of text, that both have the same cluster secret. After that
each message is a frame (``frames``).

The connections themselves are in :mod:`nuntwist.cluster.peers.connection`.
"""
