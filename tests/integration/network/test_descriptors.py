"""An HTTP request opens no file descriptor besides its socket.

Clients therefore cannot use up the descriptors that the node needs for its log files.
"""

import socket
from contextlib import ExitStack, suppress
from pathlib import Path

from tests.support.processes.fixtures import Start
from tests.support.processes.harness import LIMIT
from tests.support.processes.platforms import needs_proc

HEAD = b"POST / HTTP/1.1\r\nHost: node\r\n"


@needs_proc
def test_requests_with_large_bodies_open_no_files(start: Start) -> None:
    node = start()

    def opened() -> list[str]:
        """Return the files that the node has open, except for sockets."""
        links = []
        for one in Path(f"/proc/{node.pid}/fd").iterdir():
            with suppress(FileNotFoundError):
                links.append(str(one.readlink()))
        return sorted(link for link in links if not link.startswith("socket:"))

    before = opened()
    with ExitStack() as stack:
        heads = (
            b"Content-Length: 1000000\r\n\r\nping",
            b"Transfer-Encoding: chunked\r\n\r\n1\r\np",
        )
        for head in heads * 10:
            client = socket.create_connection(node.address("HTTP"), LIMIT)
            stack.enter_context(client).sendall(HEAD + head)
        # Once these later requests have responses, the node has read the unfinished ones.
        for _ in range(3):
            node.post("ping")
        assert opened() == before
