"""The JSON dialect: JSON-RPC 2.0 for browsers and services, on the same data as the classic one.

    {"id":1,"method":"set",…} ──parser──▶ Call        result ──encoding──▶ {"id":1,"result":…}

- ``methods``          the table of methods: their parameters, the operation of each, and its result
- ``parameters``       the structs into which those parameters are decoded
- ``queries``          the parameters of a query, and its cursor
- ``query_functions``  the parameters that name a query function
- ``watches``          the parameters of ``watch``
- ``parser``           turns one message into a call, using the table
- ``encoding``         encodes responses, errors and notifications

REST uses the same table for its parameters and results. A *version* identifies the log entry of a
write, so it is never reused. *Values* are JSON; :mod:`nuntwist.model.json_values` describes how
they appear in the classic dialect. :mod:`nuntwist.core.watches.send_changes` explains what a
watcher is sent.
"""
