"""Keeps a node from taking the S3 prefix of a node that is running.

A node rewrites the object ``PREFIX/running`` with its id and random bytes. A new node watches that
object before it downloads the snapshots. If the object changes, another node is running. If it
stays the same, its writer has crashed. Only the clock of the S3 service is used.

A stopping node deletes the object, or leaves a *farewell* in it if the prefix has all its writes.
The next node of any release overwrites that, so a farewell counts for one start.

This is no lock: the conditional writes of the manifest still decide which node owns the prefix
(:mod:`nuntwist.storage.snapshots.stores.s3`). So a node that has data watches the object only if
another node has written it, such as a successor that started after its crash.
"""

import secrets
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from io import BytesIO
from typing import BinaryIO, Final, Protocol

from twisted.logger import Logger

from nuntwist.base.manual import manual
from nuntwist.errors import StartError, StorageUnavailable

RUNNING: Final = "running"
BEAT_SECONDS: Final = 10
QUIET_SECONDS: Final = 3 * BEAT_SECONDS
"""A node counts as dead when the object has not changed for this long."""
LEAST_SECONDS: Final = BEAT_SECONDS + 2
"""Even an old object is watched for this long, because S3 may just have returned from an outage."""
POLL_SECONDS: Final = 1
STOP_SECONDS: Final = 5
"""How long a stopping node waits for its last request."""
_STOPPED: Final = b" stopped "
"""Separates the id of a node from its farewell."""

_logger = Logger()


class _Prefix(Protocol):
    """The requests that the heartbeat makes to the objects of an S3 prefix."""

    def uri(self) -> str:
        """Return the URI of the prefix."""

    def get(self, name: str) -> tuple[bytes, str] | None:
        """Return the content and the ETag of an object; None if it does not exist."""

    def age(self, name: str) -> int:
        """Return the seconds since an object was written; 0 if that is unknown."""

    def put(self, name: str, file: BinaryIO, **condition: str) -> str:
        """Write an object, and return its ETag."""

    def remove(self, names: Sequence[str]) -> None:
        """Delete objects."""


class PrefixHeartbeat:
    """The object ``running`` of one prefix.

    A thread of its own writes it, so that neither a long recovery nor a large upload makes the node
    look dead.

    :param sleep: blocks for a number of seconds.
    """

    def __init__(
        self, prefix: _Prefix, sleep: Callable[[float], object] = time.sleep, node_id: int = 0
    ) -> None:
        self._prefix = prefix
        self._own_id = b"%016x" % node_id
        self._sleep = sleep
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None
        self._has_claimed = False
        self._farewell = b""

    def claim(self) -> bytes:
        """Wait until no other node runs on the prefix, and write the object. This blocks.

        :return: the farewell of the previous node; empty if there is none.
        :raise StartError: if another node is running.
        :raise StorageUnavailable: if the object cannot be read or written.
        """
        seen = self._wait_for_silence(self._prefix.get(RUNNING))
        content = self._new_content()
        condition = {"IfNoneMatch": "*"} if seen is None else {"IfMatch": seen[1]}
        try:
            self._prefix.put(RUNNING, BytesIO(content), **condition)
        except StorageUnavailable:
            found = self._prefix.get(RUNNING)
            if found is None or found == seen:
                raise
            # The request has succeeded if only its response was lost.
            if found[0] != content:
                raise self._in_use() from None
        self._has_claimed = True
        return b"" if seen is None else seen[0].partition(_STOPPED)[2]

    def require_no_other_node(self) -> None:
        """Like :meth:`claim`, but write nothing, and do not wait after a crash of this node."""
        seen = self._prefix.get(RUNNING)
        if seen is not None and not seen[0].startswith(self._own_id):
            self._wait_for_silence(seen)

    def _wait_for_silence(self, seen: tuple[bytes, str] | None) -> tuple[bytes, str] | None:
        """Watch the object, given its content and ETag. Return these once its node has stopped or
        crashed, or None if there is no object."""
        if seen is None or _STOPPED in seen[0]:
            return seen
        # If each start waited for the whole time, a liveness probe could end every one of them.
        credit = min(self._prefix.age(RUNNING), max(0, QUIET_SECONDS - LEAST_SECONDS))
        seconds = QUIET_SECONDS - credit
        _logger.warn(
            "waiting up to {seconds} s to see whether another node still runs on {place}",
            seconds=seconds,
            place=self._prefix.uri(),
        )
        for _ in range(seconds // POLL_SECONDS):
            self._sleep(POLL_SECONDS)
            found = self._prefix.get(RUNNING)
            if found is None or _STOPPED in found[0]:
                return found
            if found != seen:
                raise self._in_use()
        return seen

    def withdraw_farewell(self, former: _Prefix) -> None:
        """Delete this node's farewell from a prefix that it no longer uses. This blocks."""
        with suppress(StorageUnavailable):
            found = former.get(RUNNING)
            if found is not None and found[0].startswith(self._own_id + _STOPPED):
                former.remove([RUNNING])

    def _in_use(self) -> StartError:
        return StartError(
            f"Another node is running on {self._prefix.uri()}: give each node its own"
            " NUN_S3_PREFIX, or stop that node if this one replaces it. For a copy of its data,"
            f" see {manual('operations/staging.md')}."
        )

    def start(self, is_owner: Callable[[], bool]) -> None:
        """Call :meth:`run` in a thread until :meth:`stop`, unless that thread runs already."""
        if self._thread is None:
            arguments = is_owner, self._stopping.wait
            self._thread = threading.Thread(
                target=self.run, args=arguments, name="heartbeat", daemon=True
            )
            self._thread.start()

    def run(self, is_owner: Callable[[], bool], wait_for_stop: Callable[[float], bool]) -> None:
        """Rewrite the object until the node stops, and then release it.

        A failed request is ignored, because the uploads report an outage.

        :param is_owner: returns whether this node may write to the prefix.
        :param wait_for_stop: blocks for up to a number of seconds; returns whether the node stops.
        """
        # A claim has just written the object, and some services allow one write a second to a key.
        is_stopping = self._has_claimed and wait_for_stop(BEAT_SECONDS)
        while not is_stopping:
            if is_owner():
                with suppress(StorageUnavailable):
                    self._prefix.put(RUNNING, BytesIO(self._new_content()))
            is_stopping = wait_for_stop(BEAT_SECONDS)
        if is_owner():
            with suppress(StorageUnavailable):
                self._release()

    def _release(self) -> None:
        if self._farewell:
            self._prefix.put(RUNNING, BytesIO(self._own_id + _STOPPED + self._farewell))
        else:
            self._prefix.remove([RUNNING])

    def stop(self, farewell: bytes = b"") -> None:
        """End the thread. This blocks for at most ``STOP_SECONDS``.

        :param farewell: what the thread leaves in the object; if it is empty, that is deleted.
        """
        self._farewell = farewell
        self._stopping.set()
        if self._thread is not None:
            self._thread.join(STOP_SECONDS)

    def _new_content(self) -> bytes:
        return self._own_id + secrets.token_hex(8).encode() + b"\n"
