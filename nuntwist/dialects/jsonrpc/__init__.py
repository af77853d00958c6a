"""The JSON dialect: JSON-RPC 2.0 for pages and services, on the same data as the classic language.

A message is a command. Its text goes the same way as a line of the classic language: it waits its
turn in the session's backlog, is authorised, is forwarded to the primary if it writes, and is
answered in order. Only the parser, the handlers and the encoding of answers differ::

    {"id":1,"method":"set",…} ── parser ──▶ Request ── handler ──▶ Reply ── encoding ──▶ {"id":1,…}

*Watches.* A session watches keys and patterns (``cards/*``). It is not sent each operation but the
state: at the end of a turn, one ``changes`` message with the latest value of every key that has
changed, and the *position* in the log up to which the session knows everything. A session that
cannot be sent more now, because it reads slowly or has just begun to watch, is *behind*: its
changed keys are collected, and their current values follow in pages as it reads.

*Versions* are names of log entries, so they are never used twice. *Values* are JSON; the classic
language sees their text.

``values`` and ``parser``, with the table of methods, are pure. ``encoding`` lays out answers.
``reading`` and ``writing`` are the handlers, with ``fast_path`` beside them. ``changes`` sends to
watchers, and ``history`` finds the keys that a new or returning one lacks. ``presence`` has
``login`` and ends ephemeral keys, and ``exchange`` runs requests without a connection.
"""
