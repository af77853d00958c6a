"""The classic dialect: the text protocol of NunDB, compatible byte for byte.

docs/guide/nundb-clients.md lists the deliberate differences.

    line ──parser──▶ Call          result ──messages──▶ texts ──encoding──▶ bytes

The response to a command is zero or more *messages*, followed by one *closing line*, which is
either ``ok`` or ``error ...``.

- ``commands``  the table of commands: their names, their arguments, and the operation of each
- ``parser``    turns one command into a call, using that table
- ``messages``  formats each result as text
- ``encoding``  encodes messages, errors and events for TCP, WebSocket and HTTP
- ``fixed_texts``  the responses that the command line recognises by their text
"""
