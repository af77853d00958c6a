"""Full sync: a secondary replaces all it holds by the state of its primary.

A secondary needs this when its log cannot be continued: the log of the primary no longer reaches
back to where the two diverge, or this node has applied entries that the primary does not have. An
operator can order it with the command ``full-sync``::

    secondary                        primary
                       ◀───────      SyncNeeded: its log does not reach back so far
    SyncRequest        ───────▶      a view of all databases at one index
                       ◀───────      SyncBegin: that index
    written to a file  ◀───────      SyncData: an archive, as of a backup, in pieces
                       ───────▶      SyncAck, for each piece
    install: one rename
    follows the log after that index

Clients read the old state until the new one is installed. The primary keeps its log after that
index until the secondary follows again. If the connection is lost, the full sync begins again.

Reading order: ``sender`` (the primary), ``receiver`` (the secondary), ``install``, which uses
``state_file`` (on disk, safe against a crash at any point) and ``exchange`` (in memory).
"""
