"""The two languages of clients. A dialect parses and encodes, and does nothing else.

It turns a line or a message into a :class:`nuntwist.protocol.calls.call.Call`, and the result or
the error of that call into bytes. It reads no key and checks no right.

- ``classic``  the language of NunDB: ``set KEY VALUE``
- ``jsonrpc``  JSON-RPC 2.0, for pages and services

REST needs no dialect of its own: :mod:`nuntwist.net.http.rest` makes calls from requests.
"""
