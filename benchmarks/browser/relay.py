"""A WebSocket server that only passes each message on to its other clients.

No database can deliver a change sooner. The argument of the program is its port.
"""

import asyncio
import sys
from contextlib import suppress

from websockets.asyncio.server import ServerConnection, broadcast, serve
from websockets.exceptions import ConnectionClosed


async def _pass_on(sender: ServerConnection) -> None:
    with suppress(ConnectionClosed):
        async for message in sender:
            broadcast(sender.server.connections - {sender}, message)


async def _serve(port: int) -> None:
    async with serve(_pass_on, "127.0.0.1", port, compression=None) as server:
        await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(_serve(int(sys.argv[1])))
