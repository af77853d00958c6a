"""The JSON dialect: JSON-RPC 2.0 for pages and services, on the same data as the classic language.

    {"id":1,"method":"set",…} ──parser──▶ Call        result ──encoding──▶ {"id":1,"result":…}

- ``methods``   the table of methods: their parameters, the operation of each, and its result
- ``parser``    turns one message into a call, by the table
- ``encoding``  lays out answers, errors and notifications

REST takes its parameters and its results from the same table. *Versions* are names of log entries,
so they are never used twice. *Values* are JSON; :mod:`nuntwist.database.json_values` says how the
classic language sees them. :mod:`nuntwist.watches.send_changes` explains what a watcher is sent.
"""
