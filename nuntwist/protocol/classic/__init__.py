"""The classic dialect: the language and the wire of NunDB, byte for byte.

    bytes ──framing──▶ lines ──parser──▶ Call        result ──messages──▶ texts ──encoding──▶ bytes

- ``commands``  the table of commands: their words, their arguments, and the operation of each
- ``framing``   cuts input into commands
- ``parser``    turns one command into a call, by the table
- ``messages``  the text of each result
- ``encoding``  lays out messages, errors and events for TCP, WebSocket and HTTP
"""
