"""Conditional and range requests, and the flow control of a long response.

Anonymous clients reach this code, so it does not use ``twisted.web.static``, which loops or fails
on some ``Range`` headers.

A download writes small pieces, and stops as soon as the socket is full. So a client that reads
slowly, or has paused a video, holds at most one piece in the node.
:mod:`nuntwist.net.connection_slots` limits how many downloads run at once.
"""

import re
from typing import Any, Final

from twisted.internet.abstract import FileDescriptor
from twisted.internet.interfaces import IPushProducer
from twisted.web.server import Request
from zope.interface import implementer

from nuntwist.net.connection_limits import ConnectionPolicy
from nuntwist.net.connection_slots import slot_of
from nuntwist.net.http.responses import respond, tags_in
from nuntwist.net.timeouts import below_tls

WRITE_BYTES: Final = 15 << 10
"""The size of one write. A full send buffer then stays below ``COUNTED_BYTES``, also with TLS."""
SEND_BUFFER_BYTES: Final = 512
"""The size of Twisted's send buffer above which a download pauses."""
_ONE_RANGE: Final = re.compile(rb"bytes=([0-9]{0,18})-([0-9]{0,18})")


def _requested_range(request: Request, tag: bytes, size: int) -> range | None:
    """Find the bytes that the ``Range`` header asks for, clamped to the file.

    :return: an empty range if it is unsatisfiable, or None to send the whole file. RFC 9110 allows
        a server to ignore the header, which is done for multiple or invalid ranges.
    """
    match = _ONE_RANGE.fullmatch(request.getHeader(b"range") or b"")
    is_current = request.getHeader(b"if-range") in (None, b'"%b"' % tag)
    if match is None or not is_current or not size:
        return None
    first, last = match.groups()
    if not first:
        return range(max(0, size - int(last)), size) if last else None
    if not last:
        return range(int(first), size)
    return range(int(first), min(int(last) + 1, size)) if int(first) <= int(last) else None


def respond_empty(request: Request, status: int) -> None:
    """Send a response without a body."""
    request.setHeader(b"content-length", b"0")
    respond(request, status)


def begin_download(request: Request, tag: bytes, size: int, content_type: str) -> range | None:
    """Set the status and the headers of the response for a file of ``size`` bytes.

    :param tag: its entity tag, without quotes.
    :return: the offsets of the bytes to send; None if the response is finished already.
    """
    request.setHeader(b"etag", b'"%b"' % tag)
    request.setHeader(b"accept-ranges", b"bytes")
    matching = {tag, b"*"}
    required = tags_in(request, b"if-match")
    part = _requested_range(request, tag, size)
    if required and matching.isdisjoint(required):
        request.setHeader(b"cache-control", b"no-cache")
        respond_empty(request, 412)
        return None
    if not matching.isdisjoint(tags_in(request, b"if-none-match")):
        respond(request, 304)
        return None
    if part is None:
        part = range(size)
    elif part:
        request.setResponseCode(206)
        request.setHeader(b"content-range", b"bytes %d-%d/%d" % (part[0], part[-1], size))
    else:
        request.setHeader(b"cache-control", b"no-cache")
        request.setHeader(b"content-range", b"bytes */%d" % size)
        respond_empty(request, 416)
        return None
    request.setHeader(b"content-type", content_type)
    request.setHeader(b"content-length", b"%d" % len(part))
    return range(0) if request.method == b"HEAD" else part


def admit_download(request: Request) -> bool:
    """Count a response towards the allowance of downloads; return False if there is no room."""
    channel: Any = request.channel
    connections = channel.site.policy.connections
    slot = slot_of(channel.transport)
    if slot is None:
        return True
    request.notifyFinish().addBoth(lambda _: connections.end_download(slot))
    return bool(connections.begin_download(slot))


def forget_file_headers(request: Request) -> None:
    """Prepare a response for an error, after its headers were set for a file."""
    for name in (b"disposition", b"encoding", b"range", b"type"):
        request.responseHeaders.removeHeader(b"content-" + name)
    request.responseHeaders.removeHeader(b"etag")
    request.setHeader(b"cache-control", b"no-store")


@implementer(IPushProducer)
class Download:
    """The producer of a response's body.

    :ivar is_paused: whether the client has yet to read earlier output.
    """

    def __init__(self, request: Request) -> None:
        self._request = request
        channel: Any = request.channel
        self._channel = channel
        channel.has_sent_file = True
        self.policy: ConnectionPolicy = channel.site.policy
        self.is_paused = False
        below_tls(channel.transport).bufferSize = SEND_BUFFER_BYTES
        request.registerProducer(self, True)

    def write(self, data: bytes, start: int = 0) -> int:
        """Write from the offset ``start`` until the socket is full, and return the next offset."""
        while start < len(data) and not self.is_paused:
            piece = data[start : start + WRITE_BYTES]
            start += len(piece)
            self._request.write(piece)
        return start

    def pauseProducing(self) -> None:
        """Pause until the client has read the output."""
        self.is_paused = True
        self._channel.pause_download()

    def resumeProducing(self) -> None:
        """Resume, because the client has read the output."""
        self.is_paused = False
        self._channel.resume_download()

    def stopProducing(self) -> None:
        """Send nothing more."""
        self._channel.resume_download()
        below_tls(self._channel.transport).bufferSize = FileDescriptor.bufferSize
        # Break the reference cycle between the request and this object, so that both are freed.
        self._request.producer = None
        self._channel.unregisterProducer()
