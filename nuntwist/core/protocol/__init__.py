"""The wire protocols of clients, called *dialects*. A dialect only parses and encodes.

It turns a line or a message into a :class:`nuntwist.core.protocol.calls.call.Call`, and the result
or the error of that call into bytes. It reads no key and checks no permission. In reading order:

- ``calls``    the typed requests and results that both dialects produce and encode
- ``framing``  message boundaries for both dialects: lines over TCP, and WebSocket frames
- ``compression``  ``permessage-deflate`` for WebSocket messages, and gzip for HTTP
- ``classic``  the text protocol of NunDB: ``set KEY VALUE``
- ``jsonrpc``  JSON-RPC 2.0, for browsers and services

REST needs no dialect of its own: :mod:`nuntwist.net.http.rest` builds calls from HTTP requests.
"""
