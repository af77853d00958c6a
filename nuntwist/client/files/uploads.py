"""Orders an upload with the later calls of its client, and frees its room if it fails.

An upload writes its key only when all bytes are sent. Until then, a later call that replaces or
removes the key's file *supersedes* it, or else the upload would undo that call.
"""

from contextlib import suppress
from typing import Any

from msgspec import MsgspecError, Raw, json

from nuntwist.client.driver import Driver
from nuntwist.client.errors import Conflict, Timeout
from nuntwist.client.requests import PendingRequest, Reply, RequestKind
from nuntwist.client.values import Body, matches
from nuntwist.client.waiting import AbortCall
from nuntwist.client.write_kinds import write_kind_of


class Upload:
    """One call of ``upload``. All methods but :meth:`check` run in the back end's thread.

    :param running: the client's uploads that have not yet written their keys, by key.
    """

    def __init__(self, driver: Driver, running: dict[str, Upload], key: str) -> None:
        self._driver = driver
        self._running = running
        self._key = key
        self._url = ""
        self._is_cancelled = False

    def begin(self) -> None:
        """Supersede the running upload of the same key."""
        if (earlier := self._running.get(self._key)) is not None:
            earlier.cancel()
        self._running[self._key] = self

    def check(self) -> None:
        """Raise ``Conflict`` if the upload was superseded."""
        if self._is_cancelled:
            raise self._conflict()

    def request_ticket(self, params: dict[str, Any], reply: Reply) -> AbortCall:
        """Ask for the ticket. One that arrives after a cancellation is given back."""

        def on_ticket(outcome: object) -> None:
            if isinstance(outcome, Body):
                self._url = outcome.url
                if self._is_cancelled:
                    self._driver.soon(self.cancel)
            reply(outcome)

        request = PendingRequest("upload", params, RequestKind.WRITE, on_ticket)
        withdraw = self._submit(request)
        return lambda: Timeout("the upload has not begun") if request.may_be_done else withdraw()

    def write(self, params: dict[str, Any], reply: Reply) -> AbortCall:
        """Write the key. From now on, the session keeps later calls behind this one."""
        self._leave()
        return self._submit(PendingRequest("set", params, RequestKind.WRITE, reply))

    def cancel(self) -> None:
        """End the upload, and ask the node to free its room."""
        self._is_cancelled = True
        self._leave()
        if self._url:
            params = {"url": self._url}
            self._url = ""
            # If this request fails, the node treats the upload as idle.
            request = PendingRequest(
                "cancel_upload", params, RequestKind.UNNUMBERED, lambda _: None
            )
            self._driver.backend.submit(request)

    def is_superseded_by(self, operation: dict[str, Any]) -> bool:
        """Whether a write removes the key of this upload, or its file."""
        if operation["op"] == "remove" and "pattern" in operation:
            return matches(operation["pattern"], self._key)
        if operation.get("key") != self._key:
            return False
        if write_kind_of(operation["op"]).is_patch:
            with suppress(MsgspecError):
                fields = json.decode(operation.get("value", b""), type=dict[str, Raw])
                return fields.get("file") == Raw(b"null")
        return bool(operation["op"] == "remove")

    def _submit(self, request: PendingRequest) -> AbortCall:
        if self._is_cancelled:
            request.reply(self._conflict())
            return self._conflict
        return self._driver.backend.submit(request)

    def _leave(self) -> None:
        if self._running.get(self._key) is self:
            del self._running[self._key]

    def _conflict(self) -> Conflict:
        reason = f"the upload to {self._key} was superseded by a later upload or removal"
        return Conflict(reason, {"key": self._key})
