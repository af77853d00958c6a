"""Replicates the log from the primary to the secondaries.

For each secondary the primary has a sender, and the secondary has a receiver::

    Primary                                     Secondary
      LogSender    ◀── LogSummary ──              LogReceiver: the epochs of my log
                   ──── Truncate ──▶                remove what differs; LogSummary again
                   ──── Append ────▶                append to the log, apply
      commit index ◀── AppendReply ─                in the log, and on disk, up to here

A secondary that was disconnected catches up in the same way. If the log of the primary no longer
reaches back far enough, it gets a full sync.

Each ``Append`` carries the commit index of the primary. A secondary applies only committed entries,
so it can truncate uncommitted ones if the next primary lacks them.

Reading order: ``messages``, ``sender`` and ``receiver`` (one stream), then ``primary`` and
``secondary`` (the two roles). ``state_check`` compares the states of the nodes while they run.

An acknowledgement leads to a client's response in this way: ``Primary.advance_commit_index`` passes
the highest log index that a majority has to ``Replica.commit``, and ``Batches.progress`` sends the
output that was held for that index.
"""
