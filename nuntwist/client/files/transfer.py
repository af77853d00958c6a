"""Moves a file one chunk at a time, and resumes after a restart or a failover."""

import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from nuntwist.client.driver import Driver
from nuntwist.client.errors import TEMPORARY, NuntwistError, Timeout, Unavailable
from nuntwist.client.files.chunks import ChunkRequest, ChunkResponse
from nuntwist.client.files.source import UploadSource

MAX_CHUNK_BYTES: Final = 1 << 20
MIN_CHUNK_BYTES: Final = 1 << 16
ATTEMPT_SECONDS: Final = 20.0
"""A chunk that takes longer is retried in a smaller size, because the network may be slow."""
FIRST_DELAY: Final = 0.1
MAX_DELAY: Final = 2.0
"""The back-off between attempts doubles from ``FIRST_DELAY`` seconds up to ``MAX_DELAY``."""
MAX_REWINDS: Final = 50
"""How often the node may ask for bytes again before the upload gets further than it has been."""


class Transfer:
    """One upload or download.

    :param timeout: the seconds for all attempts at one chunk; None for no limit.
    :param chunk_bytes: the size of the largest chunk that the node accepts.
    :param check: is called before each attempt, and raises an exception to end the transfer.
    """

    def __init__(
        self,
        driver: Driver,
        timeout: float | None,
        chunk_bytes: int = MAX_CHUNK_BYTES,
        check: Callable[[], None] = lambda: None,
    ) -> None:
        self._driver = driver
        self._check = check
        self._timeout = math.inf if timeout is None else timeout
        self._chunk_bytes = chunk_bytes

    async def upload(
        self, path: str, source: UploadSource, on_progress: Callable[[int, int], object] | None
    ) -> str:
        """Send the content to the path of a ticket, and return the receipt."""
        offset = 0
        furthest = 0
        rewinds = 0
        while rewinds < MAX_REWINDS:
            data = await self._driver.offload(partial(source.read, offset, self._chunk_bytes))
            response = await self._send(ChunkRequest(path, offset, data))
            if on_progress is not None:
                on_progress(response.offset, source.size)
            if response.receipt is not None:
                return response.receipt
            if response.offset > furthest:
                furthest = response.offset
                rewinds = 0
            elif response.offset <= offset:
                await self._sleep(_back_off(rewinds))
                rewinds += 1
            offset = response.offset
        raise Unavailable("the upload makes no progress: the node keeps asking for the same bytes")

    async def download(self, path: str, offset: int, size: int) -> bytes:
        """Return the chunk that begins at an offset of a file of ``size`` bytes."""
        response = await self._send(ChunkRequest(path, offset, length=size - offset))
        return response.data

    async def _send(self, request: ChunkRequest) -> ChunkResponse:
        backend = self._driver.backend
        deadline = backend.seconds() + self._timeout
        failures = 0
        while True:
            self._check()
            data = request.data and request.data[: self._chunk_bytes]
            request = request._replace(data=data, length=min(request.length, self._chunk_bytes))
            start = partial(backend.transfer, request)
            seconds = min(ATTEMPT_SECONDS, deadline - backend.seconds())
            try:
                response: ChunkResponse = await self._driver.wait(start, seconds)
                return response
            except NuntwistError as error:
                # The node refuses the chunk of a superseded upload, but does not know the reason.
                self._check()
                if not isinstance(error, TEMPORARY):
                    raise
                if isinstance(error, Timeout) and self._chunk_bytes > MIN_CHUNK_BYTES:
                    self._chunk_bytes //= 4
                delay = max(_back_off(failures), error.data.get("retry_after_ms", 0) / 1000)
                if backend.seconds() + delay >= deadline:
                    raise Timeout(f"the transfer of the file has timed out: {error}") from error
            await self._sleep(delay)
            failures += 1

    async def _sleep(self, seconds: float) -> None:
        # Waiting for a reply that never comes works with every driver, and can be cancelled.
        with suppress(Timeout):
            await self._driver.wait(lambda reply: partial(Timeout, ""), seconds)


def _back_off(failures: int) -> float:
    return min(MAX_DELAY, FIRST_DELAY * (1 << min(failures, 16)))
