"""A blocking client for the benchmarks that simulate a page with a ``Caller``."""

from typing import override

from benchmarks.harness.wire import BROWSER_HEADERS, split_frames
from tests.support.inputs.attacks import Caller


class BrowserCaller(Caller):
    """A ``Caller`` that sends the handshake of a browser, and inflates compressed messages."""

    HEADERS = BROWSER_HEADERS

    @override
    def _split(self, data: bytes) -> tuple[list[tuple[int, bytes]], bytes]:
        return split_frames(data)
