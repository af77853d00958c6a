"""Cuts received bytes into the texts of commands.

``LineFramer`` serves TCP: one command a line. All complete lines of a chunk are split at once, and
the chunk is checked as a whole for anything that the fast path does not take (see
:mod:`nuntwist.pipeline.fast_path`), which is far cheaper than a check of each line.
``split_commands`` serves WebSocket messages and HTTP bodies, where ``;`` separates commands.

A line over the limit is not kept: its bytes are dropped until it ends, and ``TOO_LONG`` takes its
place, so that the error comes in the order of the commands.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TypeAlias

TOO_LONG = b"\n"
"""Takes the place of a line over the limit; no real line contains a line end."""


_DOLLAR, _RETURN, _SEMICOLON = b"$\r;"

Chunk: TypeAlias = tuple[list[bytes], bool]
"""The commands of one piece of input, in order, and whether they are plain: no text is other
than valid UTF-8, none ends with ``;`` or a carriage return, and no argument begins with ``$``.
The fast path relies on that. It is a bare tuple, because one is made for every request."""


def is_plain(data: bytes) -> bool:
    """Whether the texts cut from ``data`` at line ends are plain, see :data:`Chunk`."""
    # To search for a number is ten times as fast as for bytes of length one.
    if (_DOLLAR in data and b" $" in data) or _RETURN in data:
        return False
    if _SEMICOLON in data and (b";\n" in data or data.endswith(b";")):
        return False
    return data.isascii() or is_text(data)


def is_text(data: bytes) -> bool:
    """Whether bytes are valid UTF-8."""
    try:
        data.decode("utf-8")
    except UnicodeDecodeError:
        return False
    return True


MOST_PARTS = 1_000
"""Pieces in which an unfinished line is kept."""


class LineFramer:
    """Collects lines.

    :param limit: bytes of a line, without its end.
    :ivar pending: bytes of an unfinished line that are kept.
    :ivar begun: whether a line has begun and not ended, kept or dropped.
    """

    __slots__ = ("_limit", "_overlong", "_parts", "begun", "pending")

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._parts: list[bytes] = []
        self._overlong = self.begun = False
        self.pending = 0

    def feed(self, data: bytes) -> Chunk | None:
        """Take received bytes.

        :return: the complete lines; None if there is none.
        """
        if not self.begun and data[-1:] == b"\n" and len(data) <= self._limit:
            # Complete lines and nothing else, which is the usual case.
            return data[:-1].split(b"\n"), is_plain(data)
        end = data.rfind(b"\n")
        if end < 0:
            self._keep(data)
            return None
        overlong, complete = self._overlong, b"".join([*self._parts, data[:end]])
        self.clear()
        if end + 1 < len(data):
            self._keep(data[end + 1 :])
        lines = complete.split(b"\n")
        if len(complete) > self._limit:
            lines = [line if len(line) <= self._limit else TOO_LONG for line in lines]
        if overlong:
            lines[0] = TOO_LONG
        return lines, not overlong and is_plain(complete)

    def clear(self) -> None:
        """Forget the unfinished line."""
        self._parts, self._overlong, self.pending = [], False, 0
        self.begun = False

    def _keep(self, data: bytes) -> None:
        self.begun = True
        if self._overlong:
            return
        self._parts.append(data)
        if len(self._parts) > MOST_PARTS:
            # Parts of one byte would take forty times their size.
            self._parts = [b"".join(self._parts)]
        self.pending += len(data)
        if self.pending > self._limit:
            self._parts, self._overlong, self.pending = [], True, 0


AT_ONCE = 8 << 10
"""Bytes of a long text that are cut at once; each byte may be a command."""


def parts_of(text: bytes) -> Iterator[bytes]:
    """Cut a long text between commands, into parts of about ``AT_ONCE`` bytes."""
    at, size = 0, len(text)
    while at < size:
        end = text.find(b";", at + AT_ONCE)
        end = size if end < 0 else end
        yield text[at:end]
        at = end + 1


def split_commands(text: bytes) -> list[bytes]:
    """Cut a WebSocket message or an HTTP body into its commands, without empty ones.

    Line ends are removed, because a value is one line.
    """
    if b"\n" in text:
        text = text.replace(b"\r\n", b"").replace(b"\n", b"")
    if b";" not in text:
        return [text] if text.strip(b" ") else []
    return [part for part in text.split(b";") if part.strip(b" ")]


_SMALL_HEADS = [bytes((0x81, n)) for n in range(126)]


def frame_head(length: int) -> bytes:
    """The head of a final, unmasked text frame with ``length`` bytes of payload."""
    if length < 126:
        return _SMALL_HEADS[length]
    if length < 65536:
        return b"\x81\x7e" + length.to_bytes(2, "big")
    return b"\x81\x7f" + length.to_bytes(8, "big")


def frame(message: bytes) -> bytes:
    """A final, unmasked text frame."""
    return frame_head(len(message)) + message


def line(message: bytes) -> bytes:
    """Return a JSON message as it is sent over TCP."""
    return message + b"\n"
