"""What the limits and timeouts of this package need from the Twisted protocol of a client."""

from typing import Any, Protocol


class IConnection(Protocol):
    """A connection whose buffers count towards the memory for clients."""

    transport: Any

    def abort(self, reason: str) -> None:
        """Close at once; what is buffered is lost."""


class ITimedConnection(IConnection, Protocol):
    """A connection whose handshake or commands have a timeout."""

    def timed_out(self) -> str | None:
        """Handle the timeout. Return the client's address to log, or None to log nothing."""


class IRequestReader(IConnection, Protocol):
    """A connection on which large requests can arrive."""

    def wait_for_memory(self, is_waiting: bool) -> None:
        """Pause or resume reading in the middle of a request."""

    def refuse_request(self) -> None:
        """Tell the client that there is no room for its request, and close."""


class IHttpConnection(IConnection, Protocol):
    """A connection to the HTTP port."""

    def refuse(self, status: bytes, text: bytes) -> None:
        """Send an error response, and close."""

    def loseConnection(self) -> None:
        """Send what is buffered, then close."""
