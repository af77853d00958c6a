"""Serves static files from the public directory (NUN_PUBLIC_DIR).

The percent-decoded path of a request names the file. Only regular files inside the directory are
served, and no path may have a component that begins with a dot, except a leading ``/.well-known``.
The target of a symbolic link must obey the same rules.

A file is sent in chunks, as fast as the client reads. It is reopened for each chunk, so a slow
client uses only one descriptor, its socket, as the connection limit assumes. If the file changes
during the download, the connection is aborted, so that no client receives a mix of two versions.
"""

import mimetypes
import os
import re
import stat
from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Final, override
from urllib.parse import quote_from_bytes, unquote_to_bytes

from twisted.internet.defer import CancelledError
from twisted.web.server import NOT_DONE_YET, Request

from nuntwist.app.static.gzip_cache import MAX_FILE_BYTES, GzipCache
from nuntwist.base.addresses import peer_name
from nuntwist.core.scheduling.scheduler import Scheduler
from nuntwist.net.connection_limits import ConnectionPolicy
from nuntwist.net.http.downloads import (
    WRITE_BYTES,
    Download,
    admit_download,
    begin_download,
    forget_file_headers,
    respond_empty,
)
from nuntwist.net.http.handlers import HttpHandler
from nuntwist.net.http.request import HttpRequest, client_of, count_client
from nuntwist.net.http.responses import refuse_for_now, wants_gzip
from nuntwist.net.http.router import FULL, is_built_in

INDEX: Final = "index.html"
FALLBACK: Final = "200.html"
NOT_FOUND: Final = "404.html"
WELL_KNOWN: Final = ".well-known"
PIECE: Final = 64 << 10
"""The size of the chunks in which a file is read, in bytes."""
PIECES_A_TURN: Final = 8
"""The maximum number of chunks that all downloads together send in one reactor iteration, so that
downloads do not delay other clients."""
TYPES: Final = mimetypes.MimeTypes().types_map[True] | {
    ".epub": "application/epub+zip",
    ".flac": "audio/flac",
    ".gz": "application/gzip",
    ".ics": "text/calendar",
    ".js": "text/javascript",
    ".m4a": "audio/mp4",
    ".map": "application/json",
    ".md": "text/markdown",
    ".mjs": "text/javascript",
    ".ogg": "audio/ogg",
    ".otf": "font/otf",
    ".rtf": "application/rtf",
    ".ttf": "font/ttf",
    ".wav": "audio/x-wav",
    ".webp": "image/webp",
    ".woff": "font/woff",
    ".woff2": "font/woff2",
    ".xhtml": "application/xhtml+xml",
}
"""The content type of each file name extension. A new ``MimeTypes`` has only Python's own table,
and not the machine's. The additions are missing there in some versions of Python, or differ."""
_ASSET_EXTENSION: Final = re.compile(
    r"\.(?:aac|avif|bmp|css|csv|doc|eps|epub|flac|gif|heic|htm|html|ico|ics|jpeg|jpg|js|json|m3u"
    r"|m3u8|m4a|map|md|mjs|mov|mp3|mp4|mpeg|mpg|ogg|opus|otf|pdf|png|ppt|ps|rdf|rtf|srt|svg|tar"
    r"|tif|tiff|tsv|ttf|txt|vcf|vtt|wasm|wav|webm|webmanifest|webp|woff|woff2|xhtml|xls|xml|xsl"
    r"|zip)"
)
"""A missing file with such an extension gets no fallback page. ``TYPES`` also has extensions such
as ``.ai`` and ``.me``, with which the route of a page may end."""
_COMPRESSIBLE: Final = re.compile(r"^text/|(json|xml|wasm|/[ot]tf)$")
_PAGE_TYPES: Final = re.compile(r"html|css|javascript|json|wasm|^font/")
"""A page needs files of these types to work, so they do not count as downloads."""
_HASHED_FOLDERS: Final = ("_app/immutable/", "_astro/", "_next/static/")
_HASHED_ASSET: Final = re.compile(
    r"(?:assets|static)/.*[-.]([0-9a-f]{8,32}|[\w-]{8}(?=\.(?:m?js|css|wasm|woff2?)$))\.\w+"
)
_YEAR: Final = re.compile(r"(?:19|20)[0-9]{2}")
_WORDS: Final = re.compile(
    r"[0-9]*(?:[A-Z]?[a-z]{2,}+)*[0-9]*|[0-9]*[A-Z]*[0-9]*|[0-9]*[a-z][0-9]*"
)
_URL_CHARACTERS: Final = "%/?:@!$&'()*+,;="


def _tag_of(status: os.stat_result) -> bytes:
    """Compute the entity tag of a file.

    The tag includes the ctime, because a reproducible build may give every version the same size
    and mtime. It is hashed to hide file system details from clients.
    """
    facts = (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
    return sha256(repr(facts).encode()).hexdigest()[:24].encode()


@dataclass(frozen=True, slots=True)
class _File:
    """One version of a regular file.

    :ivar path: its path, without symbolic links.
    :ivar size: its length in bytes.
    :ivar tag: its entity tag, without quotes.
    :ivar content_type: derived from the requested file name, not from a symbolic link's target.
    :ivar compressed: the bytes to send in place of the file's own, if they are compressed.
    """

    path: str
    size: int
    tag: bytes
    content_type: str
    compressed: bytes | None = None

    def read(self, start: int, size: int) -> bytes:
        """Read ``size`` bytes from the offset ``start``.

        :raise OSError: if the file cannot be read, or has changed since the download began.
        """
        if self.compressed is not None:
            return self.compressed[start : start + size]
        # Use O_NONBLOCK: if a FIFO has replaced the file, opening it would wait for a writer.
        descriptor = os.open(self.path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW)
        try:
            data = os.pread(descriptor, size, start)
            if len(data) != size or _tag_of(os.fstat(descriptor)) != self.tag:
                raise OSError(0, "the file was changed while it was sent")
            return data
        finally:
            os.close(descriptor)


def _is_hidden(names: Sequence[str]) -> bool:
    """Whether a path inside the directory has a name that begins with a dot, such as ``..``."""
    checked = names[1:] if names and names[0] == WELL_KNOWN else names
    return any(name.startswith(".") for name in checked)


def _extension_of(name: str) -> str:
    return os.path.splitext(name)[1].lower()


def _is_hashed(names: Sequence[str]) -> bool:
    """Whether a bundler has put a hash of the file's content into its name.

    A browser would keep any other file for a year too, so a suffix that could be words or a date,
    as in ``Roboto-SemiBold.ttf``, does not count. People name documents and images too freely to
    tell (``hero-iPhone15.png``), so these need a hexadecimal hash.
    """
    path = "/".join(names)
    if path.startswith(_HASHED_FOLDERS):
        return True
    match = _HASHED_ASSET.fullmatch(path)
    if match is None:
        return False
    parts = re.split("[-_]", match[1])
    return not any(map(_YEAR.fullmatch, parts)) and not all(map(_WORDS.fullmatch, parts))


def _is_navigation(request: Request, names: Sequence[str]) -> bool:
    """Whether a browser is navigating to a page, rather than loading a missing file or API route.

    Such a request falls back to ``200.html``, ``404.html`` or ``index.html``.
    """
    is_reserved = bool(names) and (
        names[0] in ("v1", WELL_KNOWN) or _ASSET_EXTENSION.fullmatch(_extension_of(names[-1]))
    )
    return not is_reserved and b"text/html" in (request.getHeader(b"accept") or b"")


class PublicFiles(HttpHandler):
    """Serves the files of a directory for GET and HEAD requests.

    :param directory: its path. It may be missing, or be replaced while the node runs.
    """

    def __init__(self, directory: str, scheduler: Scheduler) -> None:
        self._compressed = GzipCache(scheduler)
        self._directory = directory
        self._queue = _DownloadQueue()

    @override
    def render(self, request: HttpRequest) -> int | None:
        if request.method not in (b"GET", b"HEAD") or is_built_in(request.path):
            return None
        if not count_client(request, client_of(request)[0]):
            return refuse_for_now(request, 429, FULL)
        return NOT_DONE_YET if self._serve(request) else None

    def _serve(self, request: Request) -> bool:
        """Respond to a request, at once or in chunks.

        :return: False if there is no file for it. The caller must then respond.
        """
        path = os.fsdecode(unquote_to_bytes(request.path))
        names = [name for name in path.split("/") if name]
        if not path.startswith("/") or "\0" in path or _is_hidden(names):
            return False
        has_slash = request.path.endswith(b"/")
        file = None if has_slash else self._find(names)
        is_hashed = file is not None and _is_hashed(names)
        page = self._find([*names[:-1], names[-1] + ".html"]) if names and not file else None
        if file is None and not has_slash:
            file = page
        if file is None:
            file = self._find([*names, INDEX])
            has_other_url = (page and not file) if has_slash else file
            if has_other_url:
                self._toggle_slash(request)
                return True
        if file is None:
            return self._fall_back(request, names)
        self._send(request, file, is_hashed)
        return True

    def _fall_back(self, request: Request, names: Sequence[str]) -> bool:
        """Respond with the page for paths that have no file; return False if there is none."""
        is_navigation = _is_navigation(request, names)
        file = self._find([FALLBACK]) if is_navigation else None
        if file is None and (not_found := self._find([NOT_FOUND])) is not None:
            request.setResponseCode(404)
            request.setHeader(b"cache-control", b"no-cache")
            request.setHeader(b"content-type", not_found.content_type)
            request.setHeader(b"content-length", b"%d" % not_found.size)
            unsent = range(0 if request.method == b"HEAD" else not_found.size)
            _Download(request, not_found, unsent, self._queue).send_piece()
            return True
        if file is None and is_navigation:
            file = self._find([INDEX])
        if file is not None:
            request.setHeader(b"vary", b"accept")
            self._send(request, file, is_hashed=False)
        return file is not None

    def _find(self, names: Sequence[str]) -> _File | None:
        """Find the file at a path inside the directory, if it may be served."""
        try:
            root = os.path.join(os.path.realpath(self._directory, strict=True), "")
            requested = root + "/".join(names)
            # Call stat first: it rejects long paths and symlink chains faster than realpath does.
            status = os.stat(requested)
            path = os.path.realpath(requested, strict=True)
        except OSError:
            return None
        is_public = path.startswith(root) and not _is_hidden(path.removeprefix(root).split("/"))
        if not (is_public and stat.S_ISREG(status.st_mode)):
            return None
        content_type = TYPES.get(_extension_of(names[-1]), "application/octet-stream")
        if content_type.startswith("text/"):
            content_type += "; charset=utf-8"
        return _File(path, status.st_size, _tag_of(status), content_type)

    def _toggle_slash(self, request: Request) -> None:
        """Redirect to the path with or without a trailing slash, so that relative URLs work."""
        path, mark, query = request.uri.partition(b"?")
        # A relative URL works behind a proxy that adds a prefix, and cannot point to another host.
        name = path.rstrip(b"/").rpartition(b"/")[2]
        form = b"../%b%b%b" if path.endswith(b"/") else b"./%b/%b%b"
        location = form % (name, mark, query)
        request.setHeader(b"location", quote_from_bytes(location, _URL_CHARACTERS))
        request.setHeader(b"cache-control", b"no-cache")
        respond_empty(request, 301)

    def _send(self, request: Request, file: _File, is_hashed: bool) -> None:
        lifetime = b"public, max-age=31536000, immutable" if is_hashed else b"no-cache"
        request.setHeader(b"cache-control", lifetime)
        request.setHeader(b"x-content-type-options", b"nosniff")
        is_compressible = file.size <= MAX_FILE_BYTES and _COMPRESSIBLE.search(file.content_type)
        if not (is_compressible and wants_gzip(request, file.size)) or request.getHeader(b"range"):
            self._begin(request, file, None)
            return
        compressed = self._compressed.get(file.tag, file.size, file.read)
        request.notifyFinish().addErrback(lambda _: compressed.cancel())
        compressed.addCallback(lambda content: self._begin(request, file, content))
        compressed.addErrback(lambda failure: failure.trap(CancelledError))

    def _begin(self, request: Request, file: _File, compressed: bytes | None) -> None:
        if compressed is not None:
            request.setHeader(b"content-encoding", b"gzip")
            file = replace(file, size=len(compressed), tag=file.tag + b"z", compressed=compressed)
        unsent = begin_download(request, file.tag, file.size, file.content_type)
        if unsent is None:
            return
        is_download = len(unsent) > WRITE_BYTES and not _PAGE_TYPES.search(file.content_type)
        if is_download and not admit_download(request):
            forget_file_headers(request)
            request.setHeader(b"retry-after", b"1")
            respond_empty(request, 429)
        else:
            _Download(request, file, unsent, self._queue).send_piece()


class _DownloadQueue:
    """A round-robin queue of the downloads that are ready to send another chunk."""

    def __init__(self) -> None:
        self._waiting: OrderedDict[_Download, None] = OrderedDict()
        self._is_scheduled = False

    def add(self, download: _Download) -> None:
        self._waiting[download] = None
        self._schedule(download.policy)

    def discard(self, download: _Download) -> None:
        self._waiting.pop(download, None)

    def _schedule(self, policy: ConnectionPolicy) -> None:
        if self._waiting and not self._is_scheduled:
            self._is_scheduled = True
            policy.call_later(0.0, self._run, policy)

    def _run(self, policy: ConnectionPolicy) -> None:
        try:
            for _ in range(PIECES_A_TURN):
                if self._waiting:
                    download = next(iter(self._waiting))
                    self.discard(download)
                    download.send_piece()
        finally:
            self._is_scheduled = False
            self._schedule(policy)


class _Download(Download):
    """The body of a response that is being sent.

    :param unsent: the offsets of the bytes to send.
    """

    def __init__(self, request: Request, file: _File, unsent: range, queue: _DownloadQueue) -> None:
        self._file = file
        self._unsent = unsent
        self._queue = queue
        self._is_stopped = False
        super().__init__(request)
        request.notifyFinish().addErrback(lambda _: self.stopProducing())

    def send_piece(self) -> None:
        """Send the next chunk, then finish the response or queue this download again."""
        piece = self._unsent[:PIECE]
        try:
            data = self._file.read(piece.start, len(piece))
        except OSError as error:
            self._fail(error)
            return
        written = self.write(data)
        self._unsent = self._unsent[written:]
        if not self._unsent:
            self.stopProducing()
            self._request.finish()
        elif not (self.is_paused or self._is_stopped):
            self._queue.add(self)

    def _fail(self, error: OSError) -> None:
        request = self._request
        client = f"{peer_name(self._channel.transport)}, for {self._file.path}"
        self.policy.report("failed_downloads", client, str(error.strerror))
        self.stopProducing()
        if request.startedWriting:
            self._channel.abort("the file cannot be read")
        else:
            forget_file_headers(request)
            respond_empty(request, 403 if isinstance(error, PermissionError) else 503)

    @override
    def pauseProducing(self) -> None:
        super().pauseProducing()
        self._queue.discard(self)

    @override
    def resumeProducing(self) -> None:
        super().resumeProducing()
        self._queue.add(self)

    @override
    def stopProducing(self) -> None:
        super().stopProducing()
        self._is_stopped = True
        self._queue.discard(self)
