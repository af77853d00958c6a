"""The progress of closing a session, and the reason for closing it."""

from dataclasses import dataclass


@dataclass(slots=True, eq=False)
class ClosingStatus:
    """The closing state of one session. Only its methods change it.

    Invariant: ``ending``, ``revoked`` and ``closed`` never become false again. None of them implies
    another, because a connection can be aborted or lost at any moment.

    :ivar ending: no more requests are accepted; it is closed when all pending responses have been
        sent.
    :ivar revoked: it has lost the right to be connected, so no work may begin or resume for it.
    :ivar closed: its connection has ended.
    :ivar close_reason: why the node closes it, for transports that can report a reason; None at
        shutdown, or if the client has closed.
    :ivar has_left: whether it was closed cleanly, so that its ephemeral keys need not wait for a
        reconnect.
    """

    ending: bool = False
    revoked: bool = False
    closed: bool = False
    close_reason: bytes | None = None
    has_left: bool = False

    def end(self, reason: bytes | None = None) -> None:
        """Accept no more requests. ``reason`` is sent to the client when the connection closes,
        unless a reason was set earlier."""
        self.ending = True
        self.close_reason = self.close_reason or reason

    def set_reason(self, reason: bytes) -> None:
        """Set the reason that the client is sent, in place of any earlier one."""
        self.close_reason = reason

    def leave(self, *, is_clean: bool) -> None:
        """Record that the client is closing its connection, and whether it is closing it
        cleanly."""
        self.has_left = is_clean

    def revoke(self) -> None:
        """Record that the session may no longer be connected."""
        self.revoked = True

    def close(self) -> None:
        """Record that the connection has ended."""
        self.closed = True
