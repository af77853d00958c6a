"""The command language (NQL) as pure functions: no socket, no state, no clock.

1. ``framing`` cuts received bytes into the texts of commands.
2. ``parser`` turns a text into a request, by the command table in ``commands``.
3. ``replies`` encodes replies and events for a transport: as lines (TCP), as frames (WebSocket), or
   as parts of an answer (HTTP).
"""
