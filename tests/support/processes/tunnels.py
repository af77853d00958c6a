"""An HTTP CONNECT proxy that runs in threads of the test process."""

import select
import socket
import threading
from base64 import b64encode
from contextlib import suppress
from socketserver import StreamRequestHandler, ThreadingTCPServer
from typing import Self


class Tunnels(ThreadingTCPServer):
    """A proxy that accepts the user ``ann`` with ``p@ss``, and maps every host to 127.0.0.1.

    :ivar targets: the host and port of each accepted ``CONNECT`` request.
    """

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Tunnel)
        self.port = self.server_address[1]
        self.targets: list[str] = []

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=(0.01,)).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class _Tunnel(StreamRequestHandler):
    server: Tunnels

    def handle(self) -> None:
        first, *headers = iter(lambda: self.rfile.readline().strip(), b"")
        if b"Proxy-Authorization: Basic " + b64encode(b"ann:p@ss") not in headers:
            self.wfile.write(b"HTTP/1.1 407 Who are you\r\n\r\n")
            return
        target = first.removeprefix(b"CONNECT ").split()[0].decode()
        self.server.targets.append(target)
        address = "127.0.0.1", int(target.rpartition(":")[2])
        with suppress(OSError), socket.create_connection(address) as node:
            self.wfile.write(b"HTTP/1.1 200 Connection established\r\n\r\n")
            other = {node: self.connection, self.connection: node}
            while data := (ready := select.select(other, [], [])[0][0]).recv(1 << 16):
                other[ready].sendall(data)
