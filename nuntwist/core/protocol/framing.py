"""Message boundaries: splits received bytes into commands, and frames outgoing messages.

``LineFramer`` serves TCP, where each line is a classic command or a JSON message. It splits all
complete lines of a read at once, and checks the whole read for input that the fast path
(:mod:`nuntwist.core.pipeline.fast_path`) cannot handle, which is far cheaper than checking each
line. ``split_commands`` serves classic WebSocket messages and HTTP bodies, where ``;`` separates
commands. ``frame`` and ``line`` wrap an outgoing message for WebSocket (RFC 6455) and TCP.

A line that exceeds the length limit is discarded as it arrives, and ``TOO_LONG`` takes its place,
so that its error is sent in request order.
"""

from collections.abc import Iterator

TOO_LONG = b"\n"
"""The placeholder for a line that is too long. No real line can equal it, as it is a line feed."""


_DOLLAR, _RETURN, _SEMICOLON = b"$\r;"

type Chunk = tuple[list[bytes], bool]
"""The commands of one read, in order, and whether all of them are *plain*: valid UTF-8, not ending
with ``;`` or a carriage return, and without an argument that begins with ``$``. The classic fast
path accepts only plain commands. This is a bare tuple for speed: one is created for each
request."""


def is_plain(data: bytes) -> bool:
    """Whether the fast path may run all lines in ``data``; :data:`Chunk` has the conditions."""
    # Searching for an int is ten times as fast as searching for a one-byte string.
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


MAX_PARTS = 1_000
"""The fragments of an incomplete line are joined into one when there are more than this many, to
save memory."""


class LineFramer:
    """Splits a byte stream into lines.

    :param limit: the maximum length of a line in bytes, without its line feed.
    :ivar pending: the number of buffered bytes of an incomplete line.
    :ivar begun: whether a line is incomplete, even if it is too long and being discarded.
    """

    __slots__ = ("_limit", "_overlong", "_parts", "begun", "pending")

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._parts: list[bytes] = []
        self._overlong = False
        self.begun = False
        self.pending = 0

    def feed(self, data: bytes) -> Chunk | None:
        """Consume received bytes.

        :return: the complete lines; None if there is none.
        """
        if not self.begun and data[-1:] == b"\n" and len(data) <= self._limit:
            # This is the usual case: the data consists only of complete lines.
            return data[:-1].split(b"\n"), is_plain(data)
        end = data.rfind(b"\n")
        if end < 0:
            self._keep(data)
            return None
        overlong = self._overlong
        complete = b"".join([*self._parts, data[:end]])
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
        """Discard the incomplete line."""
        self._parts = []
        self._overlong = False
        self.pending = 0
        self.begun = False

    def _keep(self, data: bytes) -> None:
        self.begun = True
        if self._overlong:
            return
        self._parts.append(data)
        if len(self._parts) > MAX_PARTS:
            # Otherwise one-byte fragments would use forty times their size in object overhead.
            self._parts = [b"".join(self._parts)]
        self.pending += len(data)
        if self.pending > self._limit:
            self._parts = []
            self._overlong = True
            self.pending = 0


AT_ONCE = 8 << 10
"""How many bytes of a long message are split in one step, to bound the work of that step."""


def parts_of(text: bytes) -> Iterator[bytes]:
    """Split a long message at ``;`` into parts of about ``AT_ONCE`` bytes."""
    at = 0
    size = len(text)
    while at < size:
        end = text.find(b";", at + AT_ONCE)
        end = size if end < 0 else end
        yield text[at:end]
        at = end + 1


def split_commands(text: bytes) -> list[bytes]:
    """Split a WebSocket message or an HTTP body into its commands, without empty ones.

    Line breaks are removed, because a classic value cannot contain one.
    """
    if b"\n" in text:
        text = text.replace(b"\r\n", b"").replace(b"\n", b"")
    if b";" not in text:
        return [text] if text.strip(b" ") else []
    return [part for part in text.split(b";") if part.strip(b" ")]


_SMALL_HEADS = [bytes((0x81, n)) for n in range(126)]


def frame_head(length: int) -> bytes:
    """Return the header of a final, unmasked WebSocket text frame with ``length`` payload bytes."""
    if length < 126:
        return _SMALL_HEADS[length]
    if length < 65536:
        return b"\x81\x7e" + length.to_bytes(2, "big")
    return b"\x81\x7f" + length.to_bytes(8, "big")


def frame(message: bytes) -> bytes:
    """Wrap a message in a final, unmasked WebSocket text frame."""
    return frame_head(len(message)) + message


def line(message: bytes) -> bytes:
    """Return a JSON message as it is sent over TCP."""
    return message + b"\n"
